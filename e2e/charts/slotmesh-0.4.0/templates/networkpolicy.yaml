{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "slotmesh.metadata" (dict "root" . "name" (include "slotmesh.operator" .) "namespace" .Release.Namespace) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "slotmesh.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: join, protocol: UDP}
        - {port: metrics, protocol: TCP}
{{- end }}
