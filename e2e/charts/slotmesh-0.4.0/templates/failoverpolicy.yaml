{{- if include "slotmesh.mayMarkPods" . }}
{{- $place := dict "root" . "name" (printf "%s-failover" (include "slotmesh.fullname" .)) }}
{{- $operator := printf "system:serviceaccount:%s:%s" .Release.Namespace (include "slotmesh.serviceAccount" .) }}
# A role can only grant the whole status of a pod, with its addresses and, by the same request, its labels.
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
        resources: [pods/status]
  matchConditions:
    - name: by-operator
      expression: request.userInfo.username == {{ $operator | quote }}
  validations:
    - expression: >-
        [[dyn(object), dyn(oldObject)], [dyn(oldObject), dyn(object)]].all(pods,
          pods[0].status.all(key, key == "conditions" || key in pods[1].status && pods[0].status[key] == pods[1].status[key]) &&
          pods[0].metadata.all(key, key == "managedFields" || key in pods[1].metadata && pods[0].metadata[key] == pods[1].metadata[key]) &&
          pods[0].status.conditions.all(it, it.type == "Ready" || it in pods[1].status.conditions)) &&
        object.status.conditions.filter(it, it.type == "Ready").map(it, it.status) == ["False"]
      reason: Forbidden
      message: the SlotMesh operator may only set the condition Ready of a pod to False
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{- include "slotmesh.metadata" $place | nindent 2 }}
spec:
  policyName: {{ $place.name }}
  validationActions: [Deny]
{{- end }}
