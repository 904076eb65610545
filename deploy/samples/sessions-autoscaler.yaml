# Scales the pods of sessions.yaml by their sessions instead of their CPU (docs/sessions.md). Remove `replicas` from that
# Deployment first. It needs the chart's PodMonitors, and prometheus-adapter with these values:
#
#   rules:
#     external:
#       - seriesQuery: slotmesh_cluster_slots_in_use
#         resources: {overrides: {namespace: {resource: namespace}}}
#         metricsQuery: max(<<.Series>>{<<.LabelMatchers>>})
#       - seriesQuery: slotmesh_router_owner_streams
#         resources: {overrides: {namespace: {resource: namespace}}}
#         metricsQuery: sum(<<.Series>>{<<.LabelMatchers>>})
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: visits
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: visits}
  minReplicas: 2
  maxReplicas: 20
  # Both are totals over all pods. Active sessions do not move to a new pod, so a target for the fullest pod would make
  # the number of pods grow without end.
  metrics:
    - type: External
      external:
        metric:
          name: slotmesh_cluster_slots_in_use # about one for each key in use; not with missingKey: Assign
          selector: {matchLabels: {gossipcluster: visits}}
        target: {type: AverageValue, averageValue: "100"}
    - type: External
      external:
        metric:
          name: slotmesh_router_owner_streams # WebSockets, event streams and gRPC streams
          selector: {matchLabels: {gossipcluster: visits}}
        target: {type: AverageValue, averageValue: "200"}
  behavior:
    # A pod that is removed waits for its users, so remove one at a time.
    scaleDown:
      policies: [{type: Pods, value: 1, periodSeconds: 300}]
