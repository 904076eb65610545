{{- if .Values.rbac.create }}
{{- $operator := include "slotmesh.operator" . }}
{{- range .Values.watchNamespaces }}
{{- $place := dict "root" $ "name" (printf "%s-clusters" $operator) "namespace" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "slotmesh.metadata" $place | nindent 2 }}
rules: {{- include "slotmesh.rights" $ | nindent 2 }}
---
{{ include "slotmesh.binding" $place }}
---
{{- end }}
{{- $place := dict "root" $ "name" $operator }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{- include "slotmesh.metadata" $place | nindent 2 }}
rules:
  {{- if not .Values.watchNamespaces }}
  {{- include "slotmesh.rights" . | nindent 2 }}
  {{- end }}
  # Kinds that lie in no namespace: what agents prove themselves with and, if the operator may, nodes.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  {{- if .Values.rbac.readNodes }}
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  {{- end }}
---
{{ include "slotmesh.binding" $place }}
---
# Keys of clusters and the leader's Lease: in the operator's own namespace only.
{{- $place = dict "root" $ "name" $operator "namespace" .Release.Namespace }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- include "slotmesh.metadata" $place | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ $operator }}]
    verbs: [get, update]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
  {{- if (.Values.serviceFailover).enabled }}
  - apiGroups: [slotmesh.dev]
    resources: [gossipclusters]
    resourceNames: [service-failover]
    verbs: [create, patch]
  {{- end }}
  {{- if (.Values.networkHealth).enabled }}
  - apiGroups: [slotmesh.dev]
    resources: [gossipclusters]
    resourceNames: [network-health]
    verbs: [create, patch]
  {{- end }}
  {{- if .Values.join.service.enabled }}
  - apiGroups: [""]
    resources: [services]
    resourceNames: [{{ include "slotmesh.joinService" . }}]
    verbs: [get]
  {{- end }}
---
{{ include "slotmesh.binding" $place }}
{{- end }}
