# The pods of dead nodes leave their Services in all namespaces, also on tainted nodes.
serviceFailover:
  enabled: true
  clusterSpec:
    agent:
      tolerations:
        - {key: example.com/pool, operator: Exists}
