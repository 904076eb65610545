# A dashboard. templates/_dashboards.tpl says which keys there are, and makes the JSON of Grafana.
uid: slotmesh-network
title: SlotMesh / Network
help: Which nodes and zones lose packets, in which direction, and how long a round trip takes. It counts all GossipClusters.
selected: $kubernetes
variables: []

rows:
  - title: Where do packets get lost?
    panels:
      - title: Loss of what a node sends
        help: The ten worst nodes. If one stands out here, look at its way out. Its peers then rise a little in the next panel.
        width: 8
        unit: percentunit
        query: >-
          topk(10, sum by (from_node) (rate(slotmesh_agent_link_lost_heartbeats_total{$selected}[2m]))
          / sum by (from_node) (rate(slotmesh_agent_link_heartbeats_total{$selected}[2m])))
        legend: "{{from_node}}"
      - title: Loss of what a node should receive
        help: The ten worst nodes. If one stands out here, look at its way in.
        width: 8
        unit: percentunit
        query: >-
          topk(10, sum by (to_node) (rate(slotmesh_agent_link_lost_heartbeats_total{$selected}[2m]))
          / sum by (to_node) (rate(slotmesh_agent_link_heartbeats_total{$selected}[2m])))
        legend: "{{to_node}}"
      - title: Loss between zones
        help: A line for each direction. One bad node raises all lines of its zone.
        width: 8
        unit: percentunit
        query: >-
          sum by (from_zone, to_zone) (rate(slotmesh_agent_link_lost_heartbeats_total{$selected}[2m]))
          / sum by (from_zone, to_zone) (rate(slotmesh_agent_link_heartbeats_total{$selected}[2m]))
        legend: "{{from_zone}} → {{to_zone}}"
      - title: Places that SlotMesh names
        help: What the alert and `kubectl slotmesh doctor` report, with the worst minute. An empty end stands for any node.
        width: 24
        unit: percentunit
        none: None.
        query: max by (from_node, from_zone, to_node, to_zone) (slotmesh_cluster_packet_loss_ratio{$selected})
        legend: "{{from_node}}{{from_zone}} → {{to_node}}{{to_zone}}"

  - title: How long does a round trip take?
    panels:
      - title: Round trip from a node (median of its links)
        help: The ten slowest nodes. It includes the time for which the agents wait for a CPU.
        unit: s
        query: topk(10, quantile by (from_node) (0.5, slotmesh_agent_link_round_trip_seconds{$selected}))
        legend: "{{from_node}}"
      - title: Round trip between zones (median of their links)
        help: It includes the time for which the agents wait for a CPU.
        unit: s
        query: quantile by (from_zone, to_zone) (0.5, slotmesh_agent_link_round_trip_seconds{$selected})
        legend: "{{from_zone}} → {{to_zone}}"
