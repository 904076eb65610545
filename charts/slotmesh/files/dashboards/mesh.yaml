# A dashboard. templates/_dashboards.tpl says which keys there are, and makes the JSON of Grafana.
uid: slotmesh-mesh
title: SlotMesh / Mesh of one cluster
help: Who is alive, how fast a death is noticed, which links are bad, and what the agents cost.
selected: $kubernetes, namespace="$namespace", gossipcluster="$gossipcluster"
variables:
  - {name: namespace, values: 'label_values(slotmesh_agent_members{$kubernetes}, namespace)'}
  - name: gossipcluster
    values: label_values(slotmesh_agent_members{$kubernetes, namespace="$namespace"}, gossipcluster)
# Lines in every graph, each at the time that the query gives.
marks:
  - {title: New map, at: 'max(slotmesh_agent_map_applied_timestamp_seconds{$selected})'}

rows:
  - title: Is everybody alive?
    panels:
      - title: Agents that are members
        help: The others watch them, and hear of each new map from them.
        kind: stat
        query: sum(slotmesh_agent_joined{$selected})
      - title: Agents that do not answer
        help: Prometheus does not reach them.
        kind: stat
        warn: 1
        query: sum(1 - up{$selected, component!="router"})
      - title: Failed members
        help: Agents that their peers found dead, and that have not come back.
        kind: stat
        warn: 1
        query: max(slotmesh_cluster_failed_members{$selected})
      - title: Suspected members
        help: Somebody misses their heartbeats, but too few others agree.
        kind: stat
        warn: 1
        query: max(slotmesh_agent_suspected_members{$selected})
      - title: Agents that hear nobody
        help: They are partitioned from their peers, and may answer by an outdated map.
        kind: stat
        bad: 1
        query: sum(slotmesh_agent_alone{$selected})
      - title: Agents with a map conflict
        help: They saw two different maps with the same epoch, and apply no newer one. Look at the condition Frozen.
        kind: stat
        bad: 1
        query: sum(slotmesh_agent_map_conflict{$selected})
      - title: On which nodes was the agent away, and when?
        help: One that does not answer is dead or out of reach. One that started is not a member for some seconds.
        kind: states
        none: None of those that Prometheus scrapes.
        states: {0: red does not answer, 1: orange is not a member}
        query: >-
          max by (node) (up{$selected, component!="router"}) == 0
          or 1 + (max by (node) (slotmesh_agent_joined{$selected}) == 0)
        legend: "{{node}}"

  - title: How fast is a death noticed?
    panels:
      - title: From the last sign of life to the verdict (median)
        help: Time until an agent found a dead member failed, in the selected time.
        kind: stat
        width: 6
        unit: s
        none: no deaths
        query: >-
          histogram_quantile(0.5,
          sum by (le) (increase(slotmesh_agent_silence_to_verdict_seconds_bucket{$selected}[$__range])))
      - title: The same, slowest 1 %
        help: Busy machines and lost packets show here first.
        kind: stat
        width: 6
        unit: s
        none: no deaths
        query: >-
          histogram_quantile(0.99,
          sum by (le) (increase(slotmesh_agent_silence_to_verdict_seconds_bucket{$selected}[$__range])))
      - title: From the verdict to the recorded map (median)
        help: Time until the operator had stored new owners. It counts all clusters of all operators.
        kind: stat
        width: 6
        unit: s
        none: no deaths
        query: >-
          histogram_quantile(0.5,
          sum by (le) (increase(slotmesh_operator_verdict_to_recorded_seconds_bucket{$kubernetes}[$__range])))
      - title: From there to every member (median)
        help: Time until all members had applied a new map. It counts all clusters of all operators.
        kind: stat
        width: 6
        unit: s
        none: no new maps
        query: >-
          histogram_quantile(0.5,
          sum by (le) (increase(slotmesh_operator_map_convergence_seconds_bucket{$kubernetes, share="1"}[$__range])))

  - title: Are links or machines unreliable?
    panels:
      - title: How many suspicions were false? (a minute)
        help: A suspicion is cleared when the agent hears the member again. Many of them mean lost packets or pauses.
        width: 8
        queries:
          - legend: all suspicions
            query: 60 * sum(rate(slotmesh_agent_suspicions_total{$selected}[$__rate_interval]))
          - legend: cleared
            query: 60 * sum(rate(slotmesh_agent_suspicions_cleared_total{$selected}[$__rate_interval]))
      - title: Degraded links
        help: Pairs of living members that do not hear each other, while others hear both. `GET /v1/members` names them.
        width: 8
        query: max(slotmesh_agent_degraded_links{$selected})
        legend: links
      - title: Which agents were paused? (a minute)
        help: The ten whose process stood still most often. Their machine is short of CPU, or was suspended.
        width: 8
        query: topk(10, 60 * sum by (node) (rate(slotmesh_agent_pauses_total{$selected}[$__rate_interval])) > 0)
        legend: "{{node}}"
        none: None that Prometheus scrapes.

  - title: What does an agent cost?
    panels:
      - title: Traffic of an agent (bytes a second)
        help: Payload of the mesh's UDP datagrams.
        width: 8
        unit: Bps
        queries:
          - legend: sent, on average
            query: avg(rate(slotmesh_agent_udp_sent_bytes_total{$selected}[$__rate_interval]))
          - legend: sent, highest
            query: max(rate(slotmesh_agent_udp_sent_bytes_total{$selected}[$__rate_interval]))
          - legend: received, on average
            query: avg(rate(slotmesh_agent_udp_received_bytes_total{$selected}[$__rate_interval]))
          - legend: received, highest
            query: max(rate(slotmesh_agent_udp_received_bytes_total{$selected}[$__rate_interval]))
      - title: CPU of an agent (% of a core)
        help: Over 10 minutes, because the counter knows whole seconds. An agent in a large cluster needs no more.
        width: 8
        unit: percentunit
        queries:
          - legend: on average
            query: avg(rate(process_cpu_seconds_total{$selected, component!="router"}[10m]))
          - legend: highest
            query: max(rate(process_cpu_seconds_total{$selected, component!="router"}[10m]))
      - title: Memory of an agent (bytes)
        help: Resident memory. The container is killed when it needs more than its limit.
        width: 8
        unit: bytes
        queries:
          - legend: on average
            query: avg(process_resident_memory_bytes{$selected, component!="router"})
          - legend: highest
            query: max(process_resident_memory_bytes{$selected, component!="router"})
