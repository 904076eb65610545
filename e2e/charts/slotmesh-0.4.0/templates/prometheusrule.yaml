{{- if ((.Values.metrics).prometheusRule).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "slotmesh.metadata" (dict "root" . "component" "monitoring" "name" (include "slotmesh.fullname" .) "namespace" .Release.Namespace "labels" .Values.metrics.prometheusRule.labels) | nindent 2 }}
{{- /* Never by tpl: what stands in braces there is for Prometheus. */}}
{{- $rules := regexReplaceAll `(by|on) \(cluster\b` (.Files.Get "files/rules.yaml") (print "${1} (" (include "slotmesh.clusterLabel" .)) }}
{{- with .Values.metrics.prometheusRule.runbookUrl }}
{{- $rules = replace "runbook_url: docs/runbooks.md" (print "runbook_url: " .) $rules }}
{{- end }}
spec: {{- $rules | fromYaml | toYaml | nindent 2 }}
{{- end }}
