{{- if .Values.join.service.enabled }}
apiVersion: v1
kind: Service
metadata: {{- include "slotmesh.metadata" (dict "root" . "name" (include "slotmesh.joinService" .) "namespace" .Release.Namespace "annotations" .Values.join.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.join.service.type }}
  selector: {{- include "slotmesh.selector" . | nindent 4 }}
  ports:
    - {name: join, port: 7401, targetPort: join, protocol: UDP}
{{- end }}
