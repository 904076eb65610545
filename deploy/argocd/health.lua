-- Argo CD's health check for a GossipCluster, which it finds in `obj`. docs/install.md says how to configure it.
-- Argo CD runs this without Lua's string library.

-- A healthy start or upgrade passes through these reasons of Degraded, and a Degraded resource would fail the sync.
local TRANSIENT = {
  NoPodsSelected = true,
  OwnersWithoutAgent = true,
  ReplicaMissing = true,
  RoutersOutdated = true,
}

local status = obj.status or {}
local ready
local holds = {}
for _, condition in ipairs(status.conditions or {}) do
  if condition.type == "Ready" then
    ready = condition
  elseif condition.status == "True" then
    holds[condition.type] = condition
  end
end

local function because(health, condition)
  return { status = health, message = condition.reason .. ": " .. condition.message }
end

-- Conditions of an earlier generation say nothing about this spec.
if ready == nil or status.observedGeneration ~= obj.metadata.generation then
  return {
    status = "Progressing",
    message = "Waiting for the operator to see this spec; if that lasts, run kubectl slotmesh doctor",
  }
end

local stopped = holds.Stalled or holds.Frozen
if stopped then
  return because("Degraded", stopped)
end
-- Only a person can decide whose data is given up.
if ready.reason == "ConflictingData" then
  return because("Degraded", ready)
end
if holds.Degraded and not TRANSIENT[holds.Degraded.reason] then
  return because("Degraded", holds.Degraded)
end
if obj.spec and obj.spec.paused then
  -- No pod takes these slots over while the cluster is paused.
  if ready.reason == "SlotsUnserved" then
    return because("Degraded", ready)
  end
  return { status = "Suspended", message = "spec.paused is true" }
end
if ready.status ~= "True" then
  return because("Progressing", ready)
end
local pending = holds.Reconciling or holds.Degraded
if pending then
  return because("Progressing", pending)
end
return because("Healthy", ready)
