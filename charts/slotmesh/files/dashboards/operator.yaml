# A dashboard. templates/_dashboards.tpl says which keys there are, and makes the JSON of Grafana.
uid: slotmesh-operator
title: SlotMesh / Operator
help: Who leads, are maps recorded, and does reconciling work?
selected: $kubernetes, namespace=~"$namespace"
variables:
  - {name: namespace, values: 'label_values(slotmesh_operator_leader{$kubernetes}, namespace)', many: true}

rows:
  - title: Who leads?
    panels:
      - title: Operators that lead
        help: Exactly one leads in each release. Without one, no agent can join and pods that start get no slots.
        kind: stat
        low: 1
        bad: 2
        query: sum by (namespace) (slotmesh_operator_leader{$selected})
        legend: "{{namespace}}"
      - title: Operators that answer
        help: One leads, and the others stand by.
        kind: stat
        query: count by (namespace) (slotmesh_operator_leader{$selected})
        legend: "{{namespace}}"
      - title: Changes of the leader
        help: In the selected time. Each rollout of the operator brings one or two.
        kind: stat
        query: max(increase(slotmesh_operator_leader_changes_total{$selected}[$__range]))
      - title: Which operator led, and when?
        help: A gap means that none led, or that Prometheus did not reach the one that did.
        kind: states
        width: 12
        height: 4
        states: {1: green leads}
        none: None did.
        query: max by (namespace, pod) (slotmesh_operator_leader{$selected}) == 1
        legend: "{{pod}}"

  - title: Are maps recorded?
    panels:
      - title: Which writes of a record fail? (a minute)
        help: >-
          Conflicts are part of a change of leaders. Any other failure keeps new maps back: the API server refuses them
          or is away, or somebody edited a record.
        kind: bars
        queries:
          - legend: recorded
            query: 60 * sum(rate(slotmesh_operator_epochs_recorded_total{$selected}[$__rate_interval]))
          - legend: "failed: {{cause}}"
            query: >-
              60 * sum by (cause) (rate(slotmesh_operator_record_write_failures_total{$selected}[$__rate_interval])) > 0
      - title: How long does a write take? (seconds)
        help: Time of one write of a record to the API server. New owners wait for it.
        unit: s
        queries:
          - legend: median
            query: >-
              histogram_quantile(0.5,
              sum by (le) (rate(slotmesh_operator_record_write_seconds_bucket{$selected}[$__rate_interval])))
          - legend: slowest 1 %
            query: >-
              histogram_quantile(0.99,
              sum by (le) (rate(slotmesh_operator_record_write_seconds_bucket{$selected}[$__rate_interval])))

  - title: Do cells change?
    panels:
      - title: When were cells split or merged? (a minute)
        help: A cell is split when it grows above cells.maxMembers, and merged into another when it has become small.
        kind: bars
        queries:
          - legend: splits
            query: 60 * sum(rate(slotmesh_operator_cell_splits_total{$selected}[$__rate_interval]))
          - legend: merges
            query: 60 * sum(rate(slotmesh_operator_cell_merges_total{$selected}[$__rate_interval]))
      - title: When did slots go to another cell? (slots a second)
        help: Slots follow the pods, so they cross cells when one cell gains or loses more pods than the others.
        kind: bars
        query: sum(rate(slotmesh_operator_transferred_slots_total{$selected}[$__rate_interval]))
        legend: slots

  - title: Do Services avoid dead nodes?
    panels:
      - title: When were pods of dead nodes taken out of Services? (pods a minute)
        help: Only with the chart's value rbac.serviceFailover. Each such pod has an event SlotMeshNodeDead.
        kind: bars
        query: 60 * sum(rate(slotmesh_operator_pods_marked_not_ready_total{$selected}[$__rate_interval]))
        legend: pods

  - title: Does reconciling work?
    panels:
      - title: How many reconciles fail? (a minute)
        help: The operator tries again by itself, later each time. Its log names the cluster and the cause.
        queries:
          - legend: all
            query: 60 * sum(rate(slotmesh_operator_reconcile_seconds_count{$selected}[$__rate_interval]))
          - legend: failed
            query: 60 * sum(rate(slotmesh_operator_reconcile_failures_total{$selected}[$__rate_interval]))
      - title: How long does a reconcile take? (seconds)
        help: Time to compare one cluster with what it should be, and to write what differs.
        unit: s
        queries:
          - legend: median
            query: >-
              histogram_quantile(0.5,
              sum by (le) (rate(slotmesh_operator_reconcile_seconds_bucket{$selected}[$__rate_interval])))
          - legend: slowest 1 %
            query: >-
              histogram_quantile(0.99,
              sum by (le) (rate(slotmesh_operator_reconcile_seconds_bucket{$selected}[$__rate_interval])))

  - title: Do agents get in, and do they get the maps?
    panels:
      - title: What becomes of requests to join? (a minute)
        help: Agents ask when they start, and to renew certificates. The operator's log says why it refuses one.
        kind: bars
        query: 60 * sum by (outcome) (rate(slotmesh_operator_joins_total{$selected}[$__rate_interval])) > 0
        legend: "{{outcome}}"
        none: Nobody asked.
      - title: How long until members have a new map? (seconds, median)
        help: Time from publishing a map until half, 99 % or all of the members had applied it.
        unit: s
        query: >-
          histogram_quantile(0.5,
          sum by (le, share) (rate(slotmesh_operator_map_convergence_seconds_bucket{$selected}[$__rate_interval])))
        legend: "share {{share}}"
        none: No new maps.

  - title: What does an operator cost?
    panels:
      - title: CPU (% of a core)
        help: Over 10 minutes, because the counter knows whole seconds. The one that leads does the work.
        unit: percentunit
        query: >-
          sum by (namespace, pod) (rate(process_cpu_seconds_total{$selected}[10m]))
          and on (namespace, pod) slotmesh_operator_leader{$selected}
        legend: "{{pod}}"
      - title: Memory (bytes)
        help: Resident memory. It grows with the number of clusters and members.
        unit: bytes
        query: >-
          sum by (namespace, pod) (process_resident_memory_bytes{$selected})
          and on (namespace, pod) slotmesh_operator_leader{$selected}
        legend: "{{pod}}"
