# Every value away from its default, where that makes sense together.
global:
  imageRegistry: registry.example:5000
  imagePullSecrets: [{name: pull}]
image:
  tag: v9.9.9-rc.1
  pullPolicy: Always
agent:
  image:
    registry: other.example
    repository: mirror/slotmesh-agent
    tag: v9
replicaCount: 3
leaderElection: {leaseDurationSeconds: 60, renewDeadlineSeconds: 40, retryPeriodSeconds: 5}
resources:
  requests: {cpu: 100m, memory: 128Mi}
  limits: {cpu: "1", memory: 512Mi}
podDisruptionBudget: {maxUnavailable: 50%}
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}
  - maxSkew: 2
    topologyKey: kubernetes.io/hostname
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {team: mesh}}
nodeSelector: {kubernetes.io/os: linux}
tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}]
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/arch, operator: In, values: [amd64, arm64]}]}]
priorityClassName: system-cluster-critical
serviceAccount: {name: mesh, annotations: {example.com/role: mesh}}
join: {service: {enabled: true, type: LoadBalancer, annotations: {example.com/internal: "true"}}}
logging: {format: json, level: debug}
metrics: {annotations: {enabled: true}}
dashboards: {enabled: true, labels: {team: mesh}, annotations: {grafana_folder: SlotMesh}}
test: {clusterSpec: {health: {heartbeatIntervalMilliseconds: 1000}}, namespace: default, timeoutSeconds: 60}
commonLabels: {team: mesh, app.kubernetes.io/part-of: not-ours-to-change}
commonAnnotations: {example.com/contact: mesh@example.com}
podAnnotations: {prometheus.io/scrape: "true", prometheus.io/port: "8080"}
podLabels: {cost-centre: "42", app.kubernetes.io/component: not-ours-to-change}
extraArgs: [--metrics-port=8080]
extraEnv:
  - {name: RUST_BACKTRACE, value: "1"}
  - {name: SLOTMESH_OPERATOR_AGENT_IMAGE, value: "mirror.example/slotmesh-agent:1"}
  - name: NODE
    valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: "{{ .Release.Name }}-extra", namespace: "{{ .Release.Namespace }}"}
    data: {version: "{{ .Chart.Version }}"}
  - |
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: {{ include "slotmesh.fullname" . }}-text, namespace: {{ .Release.Namespace }}}
