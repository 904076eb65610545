{{- if .Values.recordPolicy.enabled }}
{{- include "slotmesh.refuseOverlap" . }}
{{- $place := dict "root" . "name" (printf "%s-record" (include "slotmesh.fullname" .)) }}
{{- $operator := printf "system:serviceaccount:%s:%s" .Release.Namespace (include "slotmesh.serviceAccount" .) }}
{{- $whose := printf "(release %s, namespace %s)" .Release.Name .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{- include "slotmesh.metadata" $place | nindent 2 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [slotmesh.dev]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE, DELETE]
        resources: [gossipcells, gossipcells/status, gossipclusters/status]
  variables:
    - name: byOperator
      expression: request.userInfo.username == {{ $operator | quote }}
    # Where two releases overlap, the second stands back. It learns so from a dry run alone, and what is really
    # written goes through: a policy that is applied beside another must not stop the first release.
    # Anyone can choose a name. But only a cluster administrator can grant an operator's ClusterRole, and an
    # operator is no administrator itself.
    - name: byOtherOperator
      expression: >-
        request.userInfo.username.matches("^system:serviceaccount:[^:]+:[^:]*slotmesh[^:]*-operator$") && !request.dryRun &&
        authorizer.group("authentication.k8s.io").resource("tokenreviews").check("create").allowed() &&
        !authorizer.group("admissionregistration.k8s.io").resource("validatingadmissionpolicies").check("delete").allowed()
    # Storage migration rewrites each object unchanged, for example to encrypt it with a new key.
    - name: changesNothing
      expression: request.operation == "UPDATE" && object == oldObject
    - name: byGarbageCollector
      expression: request.userInfo.username == "system:serviceaccount:kube-system:generic-garbage-collector"
    - name: byNamespaceController
      expression: request.userInfo.username == "system:serviceaccount:kube-system:namespace-controller"
  validations:
    - expression: variables.byOperator || variables.byOtherOperator || request.resource.resource != "gossipcells" || request.operation != "DELETE" || variables.byGarbageCollector || variables.byNamespaceController
      message: "a GossipCell goes with its GossipCluster and is deleted by nobody else: delete that {{ $whose }}"
    # The garbage collector also takes owners and finalizers off an object; the record itself stays.
    - expression: variables.byOperator || variables.byOtherOperator || request.resource.resource != "gossipcells" || request.operation != "UPDATE" || variables.changesNothing || (variables.byGarbageCollector && object.spec == oldObject.spec)
      message: "a GossipCell is the operator's record and is written by nobody else: change its GossipCluster {{ $whose }}"
    {{- /* Operators of other releases know by these words that they are not the first. */}}
    - expression: variables.byOperator || variables.byOtherOperator || request.resource.resource != "gossipcells" || request.operation != "CREATE"
      message: "a GossipCell is the operator's record and is written by nobody else: create a GossipCluster {{ $whose }}"
    - expression: variables.byOperator || variables.byOtherOperator || request.resource.resource != "gossipclusters" || variables.changesNothing
      message: "the status of a GossipCluster is written by the operator alone {{ $whose }}"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{- include "slotmesh.metadata" (merge (dict "annotations" (dict "slotmesh.dev/release-namespace" .Release.Namespace)) $place) | nindent 2 }}
spec:
  policyName: {{ $place.name }}
  validationActions: [Deny]
  {{- with .Values.watchNamespaces }}
  {{- /* Other namespaces may have another operator. */}}
  matchResources:
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: In
          values: {{- toYaml . | nindent 12 }}
  {{- end }}
{{- end }}
