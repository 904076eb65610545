# Scrapes each agent, operator and router, for a Prometheus that runs in the Kubernetes cluster. Copy the jobs below
# `scrape_configs` of its prometheus.yml. From version 2.43 on it can read this file itself: name it below
# `scrape_config_files`. Its ServiceAccount needs permission to get, list and watch pods in every namespace.
# Unless it runs in the namespace `monitoring`, label its namespace slotmesh.dev/monitoring=true.
# Grafana assumes a scrape every 15 s. With Prometheus's default of a minute, the panels that show rates are empty.
scrape_configs:
  - job_name: slotmesh-agents
    scrape_interval: 15s
    kubernetes_sd_configs:
      - role: pod
        selectors:
          - {role: pod, label: slotmesh.dev/cluster}
    relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics, action: keep}
      # Pods that have ended stay listed until somebody deletes them.
      - {source_labels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed, action: drop}
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
      - {source_labels: [__meta_kubernetes_pod_node_name], target_label: node}
      - {source_labels: [__meta_kubernetes_pod_label_slotmesh_dev_cluster], target_label: gossipcluster}

  - job_name: slotmesh-operators
    scrape_interval: 15s
    # Series about a GossipCluster name its namespace, which is not that of the operator.
    honor_labels: true
    kubernetes_sd_configs:
      - role: pod
        selectors:
          - {role: pod, label: "app.kubernetes.io/part-of=slotmesh,app.kubernetes.io/component=operator"}
    relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics, action: keep}
      - {source_labels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed, action: drop}
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}

  - job_name: slotmesh-routers
    scrape_interval: 15s
    kubernetes_sd_configs:
      - role: pod
        selectors:
          - {role: pod, label: slotmesh.dev/router}
    relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics, action: keep}
      - {source_labels: [__meta_kubernetes_pod_phase], regex: Succeeded|Failed, action: drop}
      - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
      - {source_labels: [__meta_kubernetes_pod_node_name], target_label: node}
      - {source_labels: [__meta_kubernetes_pod_label_slotmesh_dev_router], target_label: gossipcluster}
      # Panels about agents leave routers out by this label.
      - {replacement: router, target_label: component}
