{{- if (.Values.dashboards).enabled }}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "slotmesh.metadata" (dict "root" . "component" "monitoring" "name" (printf "%s-dashboards" (include "slotmesh.fullname" .)) "namespace" .Release.Namespace "labels" (default (dict "grafana_dashboard" "1") .Values.dashboards.labels) "annotations" .Values.dashboards.annotations) | nindent 2 }}
data:
  {{- $label := include "slotmesh.clusterLabel" . }}
  {{- range $path, $content := .Files.Glob "files/dashboards/*.yaml" }}
  slotmesh-{{ base $path | trimSuffix ".yaml" }}.json: |- {{- include "slotmesh.dashboard" (toString $content | replace "$kubernetes" (printf `%s="$cluster"` $label) | fromYaml | merge (dict "clusterLabel" $label)) | nindent 4 }}
  {{- end }}
{{- end }}
