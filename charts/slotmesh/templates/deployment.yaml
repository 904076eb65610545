{{- with .Values.leaderElection }}
{{- if le (int .leaseDurationSeconds) (int .renewDeadlineSeconds) }}
{{- fail "leaderElection.leaseDurationSeconds must be longer than leaderElection.renewDeadlineSeconds" }}
{{- end }}
{{- if le (int .renewDeadlineSeconds) (int .retryPeriodSeconds) }}
{{- fail "leaderElection.renewDeadlineSeconds must be longer than leaderElection.retryPeriodSeconds" }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "slotmesh.metadata" (dict "root" . "name" (include "slotmesh.operator" .) "namespace" .Release.Namespace) | nindent 2 }}
spec:
  replicas: {{ .Values.replicaCount }}
  selector:
    matchLabels: {{- include "slotmesh.selector" . | nindent 6 }}
  template:
    metadata:
      {{- /* No version among them: agents let in whatever carries these, and pods restart only for a reason. */}}
      {{- $own := mergeOverwrite (include "slotmesh.selector" . | fromYaml) (dict "app.kubernetes.io/part-of" "slotmesh") }}
      labels: {{- toYaml (mergeOverwrite (include "slotmesh.outsideServiceMesh" . | fromYaml) (default (dict) .Values.commonLabels) (default (dict) .Values.podLabels) $own) | nindent 8 }}
      {{- $scraped := dict }}
      {{- if ((.Values.metrics).annotations).enabled }}
      {{- $scraped = dict "prometheus.io/scrape" "true" "prometheus.io/port" "8080" "prometheus.io/path" "/metrics" }}
      {{- end }}
      {{- /* A proxy would accept the probes of kubelets, so no node would ever seem silent. */}}
      {{- with mergeOverwrite (dict "linkerd.io/inject" "disabled") $scraped (default (dict) .Values.commonAnnotations) (default (dict) .Values.podAnnotations) }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "slotmesh.serviceAccount" . | quote }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 20
      {{- with .Values.global.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      containers:
        - name: operator
          image: {{ include "slotmesh.image" (dict "image" .Values.image "root" .) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - --leader-elect-lease-name={{ include "slotmesh.operator" . }}
            - --leader-elect-lease-duration-seconds={{ .Values.leaderElection.leaseDurationSeconds }}
            - --leader-elect-renew-deadline-seconds={{ .Values.leaderElection.renewDeadlineSeconds }}
            - --leader-elect-retry-period-seconds={{ .Values.leaderElection.retryPeriodSeconds }}
            - --log-format={{ .Values.logging.format }}
            - --log-level={{ .Values.logging.level }}
            {{- with .Values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            {{- /* A server-side apply refuses a name that stands twice, so extraEnv replaces the chart's variable. */}}
            {{- $extra := dict }}
            {{- range .Values.extraEnv }}{{ $_ := set $extra .name true }}{{ end }}
            {{- range include "slotmesh.environment" . | fromYamlArray }}
            {{- if not (hasKey $extra .name) }}
            {{- toYaml (list .) | nindent 12 }}
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: join, containerPort: 7401, protocol: UDP}
            - {name: metrics, containerPort: 8080}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 1
            timeoutSeconds: 10
            failureThreshold: 60
          {{- /* On a starved node a healthy operator can take seconds to answer. */}}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{- include "slotmesh.spread" $ | trim | nindent 8 }}
      {{- end }}
      nodeSelector: {{- include "slotmesh.nodeSelector" . | nindent 8 }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}

{{- define "slotmesh.environment" -}}
- name: SLOTMESH_OPERATOR_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- name: SLOTMESH_OPERATOR_POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: SLOTMESH_OPERATOR_POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
- name: SLOTMESH_OPERATOR_AGENT_IMAGE
  value: {{ include "slotmesh.image" (dict "image" .Values.agent.image "root" .) | quote }}
{{- with .Values.watchNamespaces }}
- name: SLOTMESH_OPERATOR_WATCH_NAMESPACES
  value: {{ join "," . | quote }}
{{- end }}
{{- if .Values.join.service.enabled }}
- name: SLOTMESH_OPERATOR_JOIN_SERVICE
  value: {{ include "slotmesh.joinService" . }}
{{- end }}
{{- if include "slotmesh.mayMarkPods" . }}
- name: SLOTMESH_OPERATOR_SERVICE_FAILOVER
  value: "true"
{{- end }}
{{- if .Values.rbac.labelNodes }}
- name: SLOTMESH_OPERATOR_LABEL_NODES
  value: "true"
- name: SLOTMESH_OPERATOR_AGENT_PRIORITY_CLASS
  value: {{ include "slotmesh.fullname" . }}-agent
- name: SLOTMESH_OPERATOR_AGENT_NONPREEMPTING_PRIORITY_CLASS
  value: {{ include "slotmesh.fullname" . }}-agent-nonpreempting
{{- end }}
{{- if (.Values.serviceFailover).enabled }}
- name: SLOTMESH_OPERATOR_FAILOVER_CONFIG_MAP
  value: {{ include "slotmesh.fullname" . }}-failover
{{- end }}
{{- if (.Values.networkHealth).enabled }}
- name: SLOTMESH_OPERATOR_NETWORK_HEALTH_CONFIG_MAP
  value: {{ include "slotmesh.fullname" . }}-network
{{- end }}
{{- if not .Values.rbac.readNodes }}
- name: SLOTMESH_OPERATOR_READ_NODES
  value: "false"
{{- end }}
{{- end }}
