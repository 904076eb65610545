{{- if and .Values.podDisruptionBudget.enabled (gt (int .Values.replicaCount) 1) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "slotmesh.metadata" (dict "root" . "name" (include "slotmesh.operator" .) "namespace" .Release.Namespace) | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  {{- /* An operator that does not run protects nothing, and must not hold up a drain. */}}
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "slotmesh.selector" . | nindent 6 }}
{{- end }}
