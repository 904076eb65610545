# Three nodes: worker-1 and worker-2 are well, the agent of worker-3 was found dead, and its pod lost its slots.
cluster:
  apiVersion: slotmesh.dev/v1alpha1
  kind: GossipCluster
  metadata:
    name: rooms
    namespace: chat
    uid: 09090909-0909-0909-0909-090909090909
    generation: 1
    creationTimestamp: "2026-01-01T09:00:00Z"
  spec:
    owners:
      selector: {matchLabels: {app: rooms}}
      port: 8080
  status:
    observedGeneration: 1
    epoch: 1767258007
    desiredMembers: 3
    members: 2
    failedMembers: 1
    owners: 2
    servedSlots: 16384
    conditions:
      - type: Ready
        status: "True"
        reason: AllSlotsServed
        message: 16384 slots on 2 members, best effort (Affinity mode)
        lastTransitionTime: "2026-01-01T09:01:00Z"
      - type: Degraded
        status: "True"
        reason: MembersFailed
        message: "1 failed: rooms-agent-c; the pods on their nodes keep their slots as long as they answer; look at the pods: kubectl -n chat describe pod rooms-agent-c (and OwnersWithoutAgent)"
        lastTransitionTime: "2026-01-01T09:59:00Z"
      - type: Frozen
        status: "False"
        reason: AsExpected
        message: ""
        lastTransitionTime: "2026-01-01T09:01:00Z"
records:
  - apiVersion: slotmesh.dev/v1alpha1
    kind: GossipCell
    metadata: {name: rooms-bcdfg, namespace: chat}
    spec:
      clusterRef: {name: rooms, uid: 09090909-0909-0909-0909-090909090909}
      era: 0
      epoch: 1767258007
      slots: 0-16383
      protocol: {wireVersion: 6, mode: Affinity, heartbeatIntervalMilliseconds: 200, observers: 10, verdictPercent: 50}
      seal: AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=
      members:
        - name: rooms-agent-a
          uid: 01010101-0101-0101-0101-010101010101
          incarnation: 1767258001
          key: AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=
          node: worker-1
          zone: eu-1a
          address: 10.0.0.1:7400
          owners:
            - {name: rooms-1, uid: 0b0b0b0b-0b0b-0b0b-0b0b-0b0b0b0b0b0b, address: "10.0.0.11:8080", capacity: 100, slots: 0-7999}
        - name: rooms-agent-b
          uid: 02020202-0202-0202-0202-020202020202
          incarnation: 1767258001
          key: AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=
          node: worker-2
          zone: eu-1b
          address: 10.0.0.2:7400
          owners:
            - {name: rooms-2, uid: 0c0c0c0c-0c0c-0c0c-0c0c-0c0c0c0c0c0c, address: "10.0.0.12:8080", capacity: 100, slots: 8000-16383}
agents:
  - metadata: {name: rooms-agent-a, namespace: chat, uid: 01010101-0101-0101-0101-010101010101}
    spec: {nodeName: worker-1, containers: []}
  - metadata: {name: rooms-agent-b, namespace: chat, uid: 02020202-0202-0202-0202-020202020202}
    spec: {nodeName: worker-2, containers: []}
  - metadata:
      name: rooms-agent-c
      namespace: chat
      uid: 03030303-0303-0303-0303-030303030303
      creationTimestamp: "2026-01-01T09:00:30Z"
      labels: {topology.kubernetes.io/zone: eu-1b}
    spec: {nodeName: worker-3, containers: []}
    status:
      phase: Running
      conditions:
        - {type: Ready, status: "False", lastTransitionTime: "2026-01-01T09:59:20Z"}
      containerStatuses:
        - name: agent
          image: slotmesh-agent
          imageID: ""
          ready: false
          restartCount: 3
          state: {waiting: {reason: CrashLoopBackOff, message: back-off 20s}}
          lastState: {terminated: {exitCode: 137, reason: OOMKilled}}
selected:
  - metadata: {name: rooms-1, namespace: chat, uid: 0b0b0b0b-0b0b-0b0b-0b0b-0b0b0b0b0b0b}
    spec: {nodeName: worker-1, containers: []}
  - metadata: {name: rooms-2, namespace: chat, uid: 0c0c0c0c-0c0c-0c0c-0c0c-0c0c0c0c0c0c}
    spec: {nodeName: worker-2, containers: []}
  - metadata:
      name: rooms-3
      namespace: chat
      uid: 0d0d0d0d-0d0d-0d0d-0d0d-0d0d0d0d0d0d
      creationTimestamp: "2026-01-01T09:00:30Z"
    spec: {nodeName: worker-3, containers: []}
    status: {phase: Running, conditions: [{type: Ready, status: "True"}]}
events:
  - metadata:
      name: rooms.1
      namespace: chat
      annotations:
        slotmesh.dev/epoch: "1767258001"
        slotmesh.dev/summary: "rooms-agent-a, rooms-agent-b, rooms-agent-c joined"
    involvedObject: {kind: GossipCluster, name: rooms}
    type: Normal
    reason: MembersJoined
    message: rooms-agent-a, rooms-agent-b, rooms-agent-c joined (epoch 1767258001)
    eventTime: "2026-01-01T09:01:00.000000Z"
  - metadata:
      name: rooms.2
      namespace: chat
      annotations:
        slotmesh.dev/epoch: "1767258007"
        slotmesh.dev/summary: "rooms-agent-c failed by the verdict of their peers"
        slotmesh.dev/pods: "rooms-agent-c"
    involvedObject: {kind: GossipCluster, name: rooms}
    type: Warning
    reason: MembersFailed
    message: "rooms-agent-c failed by the verdict of their peers (epoch 1767258007); next: kubectl describe pod rooms-agent-c"
    eventTime: "2026-01-01T09:59:00.100000Z"
  - metadata:
      name: rooms.3
      namespace: chat
      annotations:
        slotmesh.dev/epoch: "1767258007"
        slotmesh.dev/summary: "5461 slots of rooms-3 have new owners"
        slotmesh.dev/pods: "rooms-3"
    involvedObject: {kind: GossipCluster, name: rooms}
    type: Normal
    reason: SlotsFailedOver
    message: "5461 slots of rooms-3 have new owners (epoch 1767258007): 5461 slots moved, 5461 is the fewest possible"
    eventTime: "2026-01-01T09:59:00.200000Z"
  - metadata:
      name: rooms.4
      namespace: chat
      annotations:
        slotmesh.dev/epoch: "1767258007"
        slotmesh.dev/applied-milliseconds: "5"
    involvedObject: {kind: GossipCluster, name: rooms}
    type: Normal
    reason: MapApplied
    message: 2 of 2 members applied the map of epoch 1767258007; half within 2 ms; 99 % within 5 ms; all within 5 ms
    eventTime: "2026-01-01T09:59:00.300000Z"
