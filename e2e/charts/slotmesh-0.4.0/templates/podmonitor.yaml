{{- with (.Values.metrics).podMonitor }}
{{- if .enabled }}
{{- $place := dict "root" $ "component" "monitoring" "namespace" $.Release.Namespace "labels" .labels }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "slotmesh.metadata" (merge (dict "name" (include "slotmesh.operator" $)) $place) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "slotmesh.selector" $ | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      # The state of a cluster names the cluster's namespace, which is not that of the operator.
      honorLabels: true
      {{- with .interval }}
      interval: {{ . }}
      {{- end }}
{{- range $component, $label := dict "agent" "cluster" "router" "router" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "slotmesh.metadata" (merge (dict "name" (printf "%s-%ss" (include "slotmesh.fullname" $) $component)) $place) | nindent 2 }}
spec:
  namespaceSelector:
    {{- if $.Values.watchNamespaces }}
    matchNames: {{- toYaml $.Values.watchNamespaces | nindent 6 }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/name: slotmesh-{{ $component }}
      app.kubernetes.io/component: {{ $component }}
  podMetricsEndpoints:
    - port: metrics
      {{- with $.Values.metrics.podMonitor.interval }}
      interval: {{ . }}
      {{- end }}
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_label_slotmesh_dev_{{ $label }}]
          targetLabel: gossipcluster
        - sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: node
        {{- if eq $component "router" }}
        # Panels about agents leave routers out by this label.
        - replacement: router
          targetLabel: component
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
