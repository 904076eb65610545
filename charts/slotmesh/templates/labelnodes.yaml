{{- if .Values.rbac.labelNodes }}
{{- if not .Values.rbac.readNodes }}
{{- fail "rbac.labelNodes needs rbac.readNodes: the operator chooses among the nodes that it reads" }}
{{- end }}
{{- $place := dict "root" . "name" (printf "%s-labels" (include "slotmesh.fullname" .)) }}
{{- $operator := printf "system:serviceaccount:%s:%s" .Release.Namespace (include "slotmesh.serviceAccount" .) }}
# A role can only grant the whole Node, with its taints and the labels by which workloads are kept apart.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{- include "slotmesh.metadata" $place | nindent 2 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [nodes]
  matchConditions:
    - name: by-operator
      expression: request.userInfo.username == {{ $operator | quote }}
  validations:
    - expression: >-
        [[dyn(object), dyn(oldObject)], [dyn(oldObject), dyn(object)]].all(nodes,
          nodes[0].spec == nodes[1].spec &&
          nodes[0].metadata.all(key, key in ["managedFields", "labels"] || key in nodes[1].metadata && nodes[0].metadata[key] == nodes[1].metadata[key]) &&
          nodes[0].metadata.?labels.orValue({}).all(key, key.startsWith("agents.slotmesh.dev/") || nodes[1].metadata.?labels[?key] == nodes[0].metadata.?labels[?key]))
      reason: Forbidden
      message: the SlotMesh operator may only change the labels of a node that begin with agents.slotmesh.dev/
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{- include "slotmesh.metadata" $place | nindent 2 }}
spec:
  policyName: {{ $place.name }}
  validationActions: [Deny]
{{- /* Without its class a DaemonSet can create no pod, and the DaemonSets stay as long as the GossipClusters. */}}
{{- $staysWithClusters := or .Values.crds.keep (not .Values.crds.enabled) }}
{{- $class := dict "root" . "component" "agent" "annotations" (ternary (dict "helm.sh/resource-policy" "keep") (dict) $staysWithClusters) }}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {{- include "slotmesh.metadata" (set $class "name" (printf "%s-agent" (include "slotmesh.fullname" .))) | nindent 2 }}
value: 1000
description: SlotMesh agents that run beside pods which cannot do without them. Such an agent preempts a pod if the node is full.
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {{- include "slotmesh.metadata" (set $class "name" (printf "%s-agent-nonpreempting" (include "slotmesh.fullname" .))) | nindent 2 }}
value: 1000
preemptionPolicy: Never
description: SlotMesh agents that run beside pods. Such an agent waits if the node is full.
{{- end }}
