{{- if and .Values.rbac.create .Values.rbac.aggregate }}
{{- $to := "rbac.authorization.k8s.io/aggregate-to-" }}
{{- $fullname := include "slotmesh.fullname" . }}
# Nobody writes a GossipCell or a status but the operator.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{- include "slotmesh.metadata" (dict "root" . "component" "users" "name" (printf "%s-view" $fullname) "labels" (dict (print $to "view") "true" (print $to "edit") "true" (print $to "admin") "true")) | nindent 2 }}
rules:
  - apiGroups: [slotmesh.dev]
    resources: [gossipclusters, gossipclusters/status, gossipcells, gossipcells/status]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{- include "slotmesh.metadata" (dict "root" . "component" "users" "name" (printf "%s-edit" $fullname) "labels" (dict (print $to "edit") "true" (print $to "admin") "true")) | nindent 2 }}
rules:
  - apiGroups: [slotmesh.dev]
    resources: [gossipclusters]
    verbs: [create, update, patch, delete, deletecollection]
{{- end }}
