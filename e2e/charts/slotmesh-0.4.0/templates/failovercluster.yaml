{{- if (.Values.serviceFailover).enabled }}
{{- if and .Values.watchNamespaces (not (has .Release.Namespace .Values.watchNamespaces)) }}
{{- fail (printf "serviceFailover.enabled creates a GossipCluster in the release's namespace: add %s to watchNamespaces" .Release.Namespace) }}
{{- end }}
{{- $spec := dict "serviceFailover" (dict "allNamespaces" true "selector" (dict)) }}
{{- with .Values.global.imagePullSecrets }}
{{- $_ := set $spec "agent" (dict "imagePullSecrets" .) }}
{{- end }}
{{- $place := dict "root" . "name" (printf "%s-failover" (include "slotmesh.fullname" .)) "namespace" .Release.Namespace }}
# The operator makes the GossipCluster service-failover from this, because at a first install Helm does not know that kind yet.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "slotmesh.metadata" $place | nindent 2 }}
data:
  spec: {{ mergeOverwrite $spec (default (dict) .Values.serviceFailover.clusterSpec) | toJson | quote }}
{{- end }}
