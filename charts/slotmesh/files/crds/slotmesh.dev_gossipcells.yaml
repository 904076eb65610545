apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: gossipcells.slotmesh.dev
spec:
  group: slotmesh.dev
  names:
    categories:
    - slotmesh
    kind: GossipCell
    plural: gossipcells
    shortNames:
    - gcell
    singular: gossipcell
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - jsonPath: .spec.epoch
      name: Epoch
      type: integer
    - jsonPath: .spec.slots
      name: Slots
      type: string
    - jsonPath: .spec.protocol.mode
      name: Mode
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: "A GossipCell records the members and slot owners of one cell at one epoch. Only the operator writes it. If `protocol.mode` is Affinity, ownership is best effort: each agent relies on the last map that it applied."
        properties:
          spec:
            description: |-
              The members of one cell and the owners of its slots at one epoch.

              Only the operator writes this record, always guarded by `resourceVersion`. A manual edit breaks
              its seal, and the operator then refuses to use it (Frozen/RecordTampered).
            properties:
              clusterRef:
                description: The cluster that this cell belongs to. Immutable.
                properties:
                  name:
                    description: Name of the `GossipCluster`.
                    maxLength: 253
                    minLength: 1
                    type: string
                  uid:
                    description: UID of the `GossipCluster`.
                    maxLength: 36
                    minLength: 36
                    type: string
                required:
                - name
                - uid
                type: object
              delaysSuccessors:
                description: |-
                  Set while pods are failing in sequence. Agents then wait for the operator before choosing
                  successors.
                nullable: true
                properties:
                  seal:
                    description: HMAC-SHA256 over this mark and the record's seal, base64.
                    maxLength: 44
                    minLength: 44
                    type: string
                required:
                - seal
                type: object
              delegation:
                description: |-
                  The cells that take over the members and slots: two new cells in a split, or an existing one
                  in a merge. This object is deleted once every member has applied a map of its new cell.
                items:
                  description: A cell that results from a split, or the target of a merge.
                  properties:
                    cell:
                      description: Name of the receiving `GossipCell`.
                      maxLength: 253
                      minLength: 1
                      type: string
                    firstMapSha256:
                      description: SHA-256 of its first map's canonical form, base64; all zero in a merge.
                      maxLength: 44
                      minLength: 44
                      type: string
                    slots:
                      description: Its slots, in Redis notation.
                      maxLength: 65536
                      type: string
                    startEpoch:
                      description: Epoch of its first map.
                      format: int64
                      minimum: 1.0
                      type: integer
                  required:
                  - cell
                  - firstMapSha256
                  - slots
                  - startEpoch
                  type: object
                maxItems: 2
                type: array
                x-kubernetes-list-type: atomic
              directory:
                description: The other cells of the cluster, sorted by name.
                items:
                  description: Another cell of the cluster.
                  properties:
                    cell:
                      description: Name of its `GossipCell`.
                      maxLength: 253
                      minLength: 1
                      type: string
                    entries:
                      description: >-
                        API addresses (`ip:port`) of some of the cell's members, which answer lookups
                        for its slots.
                      items:
                        type: string
                      maxItems: 3
                      type: array
                      x-kubernetes-list-type: atomic
                    slots:
                      description: Its slots, in Redis notation.
                      maxLength: 65536
                      type: string
                  required:
                  - cell
                  - slots
                  type: object
                maxItems: 63
                type: array
                x-kubernetes-list-type: atomic
              disks:
                description: Pods with persistent data, if any, and the slots held for them.
                nullable: true
                properties:
                  pods:
                    description: The pods, sorted by name.
                    items:
                      description: A pod with persistent data.
                      properties:
                        address:
                          description: Address of that pod, `ip:port`.
                          maxLength: 64
                          minLength: 3
                          type: string
                        awaySince:
                          description: |-
                            Time at which the operator found the pod failed or gone, in Unix seconds. Unset while the
                            pod is alive.
                          format: int64
                          minimum: 0.0
                          nullable: true
                          type: integer
                        heldSlots:
                          description: Slots held for the pod, in Redis notation. Held slots have no owner.
                          maxLength: 65536
                          type: string
                        name:
                          description: Name of the pod.
                          maxLength: 253
                          minLength: 1
                          type: string
                        replicaOf:
                          description: >-
                            UID of the primary that the pod replicated. Set only while no owner has the
                            pod's name.
                          maxLength: 36
                          minLength: 36
                          nullable: true
                          type: string
                        uid:
                          description: UID of the last healthy pod of that name.
                          maxLength: 36
                          minLength: 36
                          type: string
                      required:
                      - address
                      - name
                      - uid
                      type: object
                    maxItems: 4096
                    type: array
                    x-kubernetes-list-type: atomic
                  seal:
                    description: HMAC-SHA256 over the pods and the record's seal, base64.
                    maxLength: 44
                    minLength: 44
                    type: string
                required:
                - pods
                - seal
                type: object
              epoch:
                description: |-
                  Strictly increasing version of the map. Starts at the cluster's creation time, in Unix
                  seconds.
                format: int64
                minimum: 1.0
                type: integer
              era:
                description: Number of times that the cluster's secrets were lost and replaced. Normally 0.
                format: int32
                minimum: 0.0
                type: integer
              folders:
                description: Identity of each pod's Valkey server. Set only with Valkey.
                nullable: true
                properties:
                  everyPodHasDisk:
                    description: |-
                      Whether the cluster sets `owners.holdSeconds`, so that every server is assumed to have a
                      disk regardless of `appendonly`.
                    type: boolean
                  holdSeconds:
                    description: >-
                      Seconds to wait for keys on a disk. 0 disables waiting, and 2147483647 waits
                      indefinitely.
                    format: int32
                    minimum: 0.0
                    type: integer
                  known:
                    description: The pods whose servers are known, sorted by name.
                    items:
                      description: The server of a pod.
                      properties:
                        lost:
                          description: The pod's previous server, if the pod returned with a different one.
                          maxLength: 16
                          minLength: 16
                          nullable: true
                          type: string
                        pod:
                          description: Name of the pod.
                          maxLength: 253
                          minLength: 1
                          type: string
                        server:
                          description: The first 16 digits of the node ID of its server, as `CLUSTER MYID` shows it.
                          maxLength: 16
                          minLength: 16
                          type: string
                      required:
                      - pod
                      - server
                      type: object
                    maxItems: 4096
                    type: array
                    x-kubernetes-list-type: atomic
                  seal:
                    description: HMAC-SHA256 over the other fields and the record's seal, base64.
                    maxLength: 44
                    minLength: 44
                    type: string
                required:
                - everyPodHasDisk
                - holdSeconds
                - seal
                type: object
              idleOwners:
                description: Terminating pods that may exit although they still own slots, if any.
                nullable: true
                properties:
                  seal:
                    description: HMAC-SHA256 over the UIDs and the record's seal, base64.
                    maxLength: 44
                    minLength: 44
                    type: string
                  uids:
                    description: UIDs of the pods, sorted.
                    items:
                      maxLength: 36
                      minLength: 36
                      type: string
                    maxItems: 4096
                    type: array
                    x-kubernetes-list-type: atomic
                required:
                - seal
                - uids
                type: object
              members:
                default: []
                description: The members, sorted by name.
                items:
                  description: "A member of a cell: an agent that was admitted to it."
                  properties:
                    address:
                      description: Address of the mesh port, `ip:port`.
                      maxLength: 64
                      minLength: 3
                      type: string
                    failed:
                      description: |-
                        Whether the agent has failed. It stays listed while its owners keep their slots, either
                        because they still respond or because the cluster is Frozen.
                      type: boolean
                    incarnation:
                      description: Epoch at which the agent's process was admitted.
                      format: int64
                      minimum: 1.0
                      type: integer
                    key:
                      description: Ed25519 public key of this process, base64.
                      maxLength: 44
                      minLength: 44
                      type: string
                    name:
                      description: Name of the agent's pod.
                      maxLength: 253
                      minLength: 1
                      type: string
                    node:
                      description: Node that the pod runs on.
                      maxLength: 253
                      minLength: 1
                      type: string
                    owners:
                      description: Slot owners that this member lists.
                      items:
                        description: An owner of slots.
                        properties:
                          address:
                            description: Address that clients are sent to, `ip:port`.
                            maxLength: 64
                            minLength: 3
                            type: string
                          capacity:
                            description: Weight of the owner, normally 100. A value of 0 drains it.
                            format: int32
                            maximum: 10000.0
                            minimum: 0.0
                            type: integer
                          name:
                            description: "Name of the owner's pod: the agent's own, or one that the cluster selects."
                            maxLength: 253
                            minLength: 1
                            type: string
                          slots:
                            description: Slots that it owns, in Redis notation.
                            maxLength: 65536
                            type: string
                          uid:
                            description: UID of the owner.
                            maxLength: 36
                            minLength: 36
                            type: string
                        required:
                        - address
                        - capacity
                        - name
                        - uid
                        type: object
                      maxItems: 64
                      type: array
                      x-kubernetes-list-type: atomic
                    uid:
                      description: UID of the agent's pod.
                      maxLength: 36
                      minLength: 36
                      type: string
                    zone:
                      description: Zone of the node; empty when unknown.
                      maxLength: 253
                      type: string
                  required:
                  - address
                  - incarnation
                  - key
                  - name
                  - node
                  - uid
                  type: object
                maxItems: 1000
                type: array
                x-kubernetes-list-type: atomic
              moves:
                description: Recent slot moves, if any, with their reasons and previous owners.
                nullable: true
                properties:
                  recent:
                    description: Recent moves. Each slot appears at most once.
                    items:
                      description: The last move of some slots.
                      properties:
                        previousOwner:
                          description: Previous owner of the slots. Unset once it is dead or gone.
                          nullable: true
                          properties:
                            address:
                              description: Address that clients were sent to, `ip:port`.
                              maxLength: 64
                              minLength: 3
                              type: string
                            name:
                              description: Name of the pod.
                              maxLength: 253
                              minLength: 1
                              type: string
                            uid:
                              description: UID of the pod.
                              maxLength: 36
                              minLength: 36
                              type: string
                          required:
                          - address
                          - name
                          - uid
                          type: object
                        reason:
                          description: Reason for the move, such as `OwnersEnded` or `Rebalance`.
                          maxLength: 64
                          minLength: 1
                          type: string
                        slots:
                          description: The slots, in Redis notation.
                          maxLength: 65536
                          type: string
                      required:
                      - reason
                      - slots
                      type: object
                    maxItems: 1024
                    type: array
                    x-kubernetes-list-type: atomic
                  seal:
                    description: HMAC-SHA256 over the moves and the record's seal, base64.
                    maxLength: 44
                    minLength: 44
                    type: string
                required:
                - recent
                - seal
                type: object
              ownership:
                description: >-
                  Fencing tokens, and settings for probes and leases. Unset in a record of wire
                  version 1.
                nullable: true
                properties:
                  leases:
                    description: Voters and lease duration. Unset in Affinity mode.
                    nullable: true
                    properties:
                      milliseconds:
                        description: Lease duration in milliseconds, measured from the owner's request.
                        format: int32
                        maximum: 60000.0
                        minimum: 2000.0
                        type: integer
                      since:
                        description: Epoch of the first map with these voters.
                        format: int64
                        minimum: 1.0
                        type: integer
                      voters:
                        description: Agents that grant leases by majority.
                        items:
                          description: An agent that grants leases.
                          properties:
                            ended:
                              description: Whether the process is known to have terminated.
                              type: boolean
                            incarnation:
                              description: Epoch at which the agent's process was admitted.
                              format: int64
                              minimum: 1.0
                              type: integer
                            uid:
                              description: UID of the agent's pod.
                              maxLength: 36
                              minLength: 36
                              type: string
                          required:
                          - incarnation
                          - uid
                          type: object
                        maxItems: 5
                        type: array
                        x-kubernetes-list-type: atomic
                    required:
                    - milliseconds
                    - since
                    - voters
                    type: object
                  maxUnhealthyPercent:
                    description: |-
                      Agents choose no provisional owners if more than this percentage of the cell's owners, and
                      more than one, are dead.
                    format: int32
                    maximum: 100.0
                    minimum: 1.0
                    type: integer
                  probe:
                    description: How agents probe owners. Unset if they do not.
                    nullable: true
                    properties:
                      failureThreshold:
                        description: Consecutive failed probes after which an owner is unhealthy.
                        format: int32
                        maximum: 255.0
                        minimum: 1.0
                        type: integer
                      httpPath:
                        description: Path of the HTTP request. Unset for a TCP probe.
                        maxLength: 1024
                        minLength: 1
                        nullable: true
                        type: string
                      httpPort:
                        description: Port of the HTTP request. Defaults to the owner's port.
                        format: int32
                        maximum: 65535.0
                        minimum: 1.0
                        nullable: true
                        type: integer
                      periodMilliseconds:
                        description: Time between two probes of one owner, in milliseconds.
                        format: int32
                        maximum: 60000.0
                        minimum: 1.0
                        type: integer
                    required:
                    - failureThreshold
                    - periodMilliseconds
                    type: object
                  seal:
                    description: HMAC-SHA256 over these fields and the record's seal, base64.
                    maxLength: 44
                    minLength: 44
                    type: string
                  tokens:
                    description: Fencing tokens, which are the epochs since which owners have held their slots.
                    items:
                      description: Slots that got their present owners with the same map.
                      properties:
                        slots:
                          description: The slots, in Redis notation.
                          maxLength: 65536
                          minLength: 1
                          type: string
                        token:
                          description: Epoch of that map.
                          format: int64
                          minimum: 1.0
                          type: integer
                      required:
                      - slots
                      - token
                      type: object
                    maxItems: 16384
                    type: array
                    x-kubernetes-list-type: atomic
                required:
                - maxUnhealthyPercent
                - seal
                type: object
              protocol:
                description: Protocol settings shared by all members.
                properties:
                  heartbeatIntervalMilliseconds:
                    description: Time between two heartbeats, in milliseconds.
                    format: int32
                    maximum: 5000.0
                    minimum: 100.0
                    type: integer
                  mode:
                    description: |-
                      Ownership mode. Affinity is best effort, and relies only on the applied map. Exclusive uses
                      leases, so that at most one owner acts on a slot.
                    enum:
                    - Affinity
                    - Exclusive
                    type: string
                  observers:
                    description: >-
                      Number of observers per member. In a smaller cell, all other members are
                      observers.
                    format: int32
                    maximum: 16.0
                    minimum: 1.0
                    type: integer
                  verdictPercent:
                    description: >-
                      Percentage of a member's observers that must report it before it is declared
                      failed.
                    format: int32
                    maximum: 100.0
                    minimum: 1.0
                    type: integer
                  wireVersion:
                    description: Wire protocol version that all members support.
                    format: int32
                    maximum: 65535.0
                    minimum: 1.0
                    type: integer
                required:
                - heartbeatIntervalMilliseconds
                - mode
                - observers
                - verdictPercent
                - wireVersion
                type: object
              replicas:
                description: Replicas and their primaries, if any.
                nullable: true
                properties:
                  pairs:
                    description: Each replica with its primary, sorted by the replica's UID.
                    items:
                      description: A replica and its primary.
                      properties:
                        primary:
                          description: "UID of its primary: an owner, or a pod that is away and has an entry in `disks`."
                          maxLength: 36
                          minLength: 36
                          type: string
                        ready:
                          description: Whether the replica has a complete copy and can take over.
                          type: boolean
                        uid:
                          description: UID of the replica, an owner without slots.
                          maxLength: 36
                          minLength: 36
                          type: string
                      required:
                      - primary
                      - uid
                      type: object
                    maxItems: 2048
                    type: array
                    x-kubernetes-list-type: atomic
                  seal:
                    description: HMAC-SHA256 over the pairs and the record's seal, base64.
                    maxLength: 44
                    minLength: 44
                    type: string
                required:
                - pairs
                - seal
                type: object
              seal:
                description: |-
                  Base64-encoded HMAC-SHA256 of the canonical map, excluding separately sealed parts. Its key
                  is stored only in the operator's namespace.
                maxLength: 44
                minLength: 44
                type: string
              slots:
                description: Slots of this cell, in Redis notation (`0-5460,7000`).
                maxLength: 65536
                type: string
              transfers:
                description: Slots being transferred to other cells, if any.
                nullable: true
                properties:
                  outgoing:
                    description: The transfers, sorted by cell and owner.
                    items:
                      description: Slots that go to one owner in another cell.
                      properties:
                        cell:
                          description: Name of the receiving `GossipCell`.
                          maxLength: 253
                          minLength: 1
                          type: string
                        owner:
                          description: UID of the intended owner in that cell.
                          maxLength: 36
                          minLength: 36
                          type: string
                        slots:
                          description: The slots, in Redis notation.
                          maxLength: 65536
                          type: string
                      required:
                      - cell
                      - owner
                      - slots
                      type: object
                    maxItems: 16384
                    type: array
                    x-kubernetes-list-type: atomic
                  seal:
                    description: HMAC-SHA256 over the transfers and the record's seal, base64.
                    maxLength: 44
                    minLength: 44
                    type: string
                required:
                - outgoing
                - seal
                type: object
            required:
            - clusterRef
            - epoch
            - era
            - protocol
            - seal
            - slots
            type: object
            x-kubernetes-validations:
            - message: clusterRef is immutable
              rule: self.clusterRef == oldSelf.clusterRef
            - message: a record only moves to a higher (era, epoch)
              rule: >-
                self.era > oldSelf.era || (self.era == oldSelf.era && (self.epoch >
                oldSelf.epoch || self == oldSelf))
        required:
        - spec
        title: GossipCell
        type: object
    served: true
    storage: true
