{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "slotmesh.metadata" (dict "root" . "name" (include "slotmesh.serviceAccount" .) "namespace" .Release.Namespace "annotations" .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
