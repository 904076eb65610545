{{- if .Values.crds.enabled }}
{{- range $path, $content := .Files.Glob "files/crds/*.yaml" }}
{{- $crd := fromYaml (toString $content) }}
{{- $annotations := mergeOverwrite (dict) (default (dict) $.Values.commonAnnotations) }}
{{- if $.Values.crds.keep }}
{{- $_ := set $annotations "helm.sh/resource-policy" "keep" }}
{{- end }}
{{- with $annotations }}
{{- $_ := set $crd.metadata "annotations" . }}
{{- end }}
{{- $labels := dict "app.kubernetes.io/part-of" "slotmesh" "app.kubernetes.io/managed-by" $.Release.Service }}
{{- $_ := set $crd.metadata "labels" (mergeOverwrite (dict) (default (dict) $.Values.commonLabels) $labels) }}
---
{{ toYaml $crd }}
{{- end }}
{{- end }}
