-- `make test-argocd`: runs health.lua as Argo CD does, in Lua 5.1 and without the optional libraries.

local check = assert(loadfile("deploy/argocd/health.lua"))
local names = assert(io.open("crates/api/src/conditions.rs")):read("*a")
getmetatable("").__index = nil

-- A cluster with every condition, as the operator writes it. `reasons` names those that are not at rest.
local function cluster(reasons, spec)
  local conditions = {}
  for kind in string.gmatch(string.match(names, "pub mod types (%b{})"), '"(%a+)"') do
    local at_rest, is_ready = reasons[kind] == nil, kind == "Ready"
    table.insert(conditions, {
      type = kind,
      status = at_rest == is_ready and "True" or "False",
      reason = reasons[kind] or is_ready and "AllSlotsServed" or "AsExpected",
      message = "about " .. kind,
    })
  end
  for kind, reason in pairs(reasons) do
    for _, name in ipairs({ kind, reason }) do
      assert(string.find(names, '"' .. name .. '"', 1, true), name .. " is not in crates/api/src/conditions.rs")
    end
  end
  return { metadata = { generation = 2 }, spec = spec or {}, status = { observedGeneration = 2, conditions = conditions } }
end

local function edited(object)
  object.metadata.generation = object.metadata.generation + 1
  return object
end

local paused = { paused = true }
-- The health, the beginning of the message, and the cluster.
local cases = {
  { "Progressing", "Waiting for the operator", { metadata = { generation = 1 } } },
  { "Progressing", "Waiting for the operator", { metadata = { generation = 1 }, status = { observedGeneration = -1 } } },
  { "Progressing", "Waiting for the operator", { metadata = { generation = 1 }, status = { observedGeneration = 1 } } },
  { "Progressing", "Waiting for the operator", edited(cluster({})) },
  { "Progressing", "Waiting for the operator", edited(cluster({ Stalled = "InvalidSpec" })) },
  { "Progressing", "Bootstrapping: about Ready", cluster({ Ready = "Bootstrapping", Reconciling = "RollingOut" }) },
  { "Progressing", "NoOwners", cluster({ Ready = "NoOwners", Degraded = "NoPodsSelected" }) },
  { "Progressing", "SlotsUnserved", cluster({ Ready = "SlotsUnserved" }) },
  { "Progressing", "RollingOut", cluster({ Reconciling = "RollingOut" }) },
  { "Progressing", "RollingOut", cluster({ Reconciling = "RollingOut", Degraded = "RoutersOutdated" }) },
  { "Progressing", "OwnersWithoutAgent", cluster({ Degraded = "OwnersWithoutAgent" }) },
  { "Progressing", "ReplicaMissing", cluster({ Degraded = "ReplicaMissing" }) },
  { "Healthy", "AllSlotsServed: about Ready", cluster({}) },
  { "Healthy", "AllSlotsServed", cluster({ Rebalancing = "SlotsInUse" }, { paused = false }) },
  { "Degraded", "NameConflict: about Stalled", cluster({ Ready = "Bootstrapping", Stalled = "NameConflict" }) },
  { "Degraded", "KeysLost", cluster({ Stalled = "KeysLost" }, paused) },
  { "Degraded", "MassFailure", cluster({ Frozen = "MassFailure", Degraded = "MembersFailed" }) },
  { "Degraded", "MembersMissing", cluster({ Degraded = "MembersMissing" }) },
  { "Degraded", "RoutersUnavailable", cluster({ Reconciling = "RollingOut", Degraded = "RoutersUnavailable" }) },
  { "Degraded", "ConflictingData", cluster({ Ready = "ConflictingData" }) },
  { "Degraded", "VotersLost", cluster({ Ready = "VotersLost", Degraded = "VotersLost" }) },
  { "Degraded", "SlotsUnserved", cluster({ Ready = "SlotsUnserved" }, paused) },
  { "Suspended", "spec.paused", cluster({}, paused) },
  { "Suspended", "spec.paused", cluster({ Ready = "Bootstrapping", Reconciling = "SpecNotApplied" }, paused) },
}

for number, case in ipairs(cases) do
  local health, message, object = unpack(case)
  local result = setfenv(check, { obj = object, ipairs = ipairs, pairs = pairs, table = table })()
  assert(
    result.status == health and string.sub(result.message, 1, #message) == message,
    string.format("case %d is %s (%s), not %s (%s)", number, result.status, result.message, health, message)
  )
end
print("Argo CD's health check: " .. #cases .. " cases pass")
