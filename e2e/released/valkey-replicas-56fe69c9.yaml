# A Valkey cluster that keeps its keys: three primaries, a replica for each, and a disk for every server. It needs Valkey 9
# and a default StorageClass. It has no password. Clients begin with the address store:6379.
# Made by `make manifests` from charts/slotmesh-valkey. Install that chart for a store of your own: docs/replicas.md.
# The cluster bus has no password, and believes whoever has a known node ID, such as a restored copy of a server.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: "store-bus"
spec:
  podSelector:
    matchLabels: {app: "store"}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: "store"}
    # All other ports stay open, as without a policy. Policies add up: if yours guard these pods, take this rule out.
    - ports:
        - {port: 6379}
        - {port: 1, endPort: 16378}
        - {port: 16380, endPort: 65535}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "store"
spec:
  # A drain takes the next pod only when the last one has its keys again.
  maxUnavailable: 1
  selector:
    matchLabels: {app: "store"}
---
apiVersion: v1
kind: Service
metadata:
  name: "store"
spec:
  clusterIP: None
  selector: {app: "store"}
  ports:
    - {name: valkey, port: 6379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "store"
  annotations:
    slotmesh.dev/chart: "slotmesh-valkey"
spec:
  serviceName: "store"
  replicas: 6
  # With OrderedReady, a replica that waits for its primary would keep that primary from starting.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: "store"}
  template:
    metadata:
      labels: {app: "store"}
    spec:
      # The time that a primary has to hand over its keys. Large servers need more.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # The pause container then reaps what probes leave behind. As process 1, Valkey would stall replication for that.
      shareProcessNamespace: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: "store"}
      # Not a second constraint above: on nodes without a zone, the scheduler would then ignore both.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app: "store"}
      containers:
        - name: valkey
          image: "docker.io/valkey/valkey:9"
          # The server keeps its keys and nodes.conf here.
          workingDir: /data
          command:
            - valkey-server
            - --port 6379
            - --protected-mode no
            - --save ""
            - --appendonly yes
            # A power cut can lose the last second or two. With `always` it loses nothing, and writes are slower.
            - --appendfsync everysec
            - --maxmemory 200mb
            - --maxmemory-policy noeviction
            - --cluster-enabled yes
            # Behind a sidecar, connections do not come from a peer's address.
            - --cluster-announce-ip $(POD_IP)
            - --cluster-require-full-coverage no
            - --cluster-allow-replica-migration no
            # SlotMesh alone decides which replica takes over.
            - --cluster-replica-no-failover yes
            # Only until the startup probe has passed. A server that returns may have lost its slots meanwhile. With this
            # time-out it notices that it reaches no other server before it takes its first write, two seconds after its start.
            - --cluster-node-timeout 1000
            # For balancing.objective: Load.
            - --cluster-slot-stats-enabled yes
            # A replica syncs from whichever server has its primary's address. One of another installation lacks this user.
            - --primaryuser $(REPLICATION_USER)
            # In an argument of its own, a password may have any character.
            - --primaryauth
            - $(REPLICATION_PASSWORD)
            - --user $(REPLICATION_USER) on ~* +@all
            - ">$(REPLICATION_PASSWORD)"
          env:
            - name: POD_UID
              valueFrom:
                fieldRef: {fieldPath: metadata.uid}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: APP
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['app']"}
            - {name: REPLICATION_USER, value: $(APP).$(POD_NAMESPACE)}
            # These servers let everybody in. If you give them a password, take this one from a Secret too.
            - {name: REPLICATION_PASSWORD, value: no-secret}
          ports:
            - {name: valkey, containerPort: 6379}
          # A new pod is Ready once it has its keys, as a replica or as a primary, so roll-outs and drains wait for each sync.
          # SlotMesh does not wait for that. But it gives no work to a pod that was Ready and no longer is, so a container that
          # restarts in its pod must not wait for work: the file `synced` names the pod that has passed.
          startupProbe:
            exec:
              command:
                - sh
                - -c
                - |
                  cli() { timeout "${seconds:-4}" valkey-cli ${CLI_OPTIONS-} "$@"; }
                  # The agent speaks through the name of its connection. Redis cannot filter the list by a name.
                  agent() { { cli -e client list "$@" 2> /dev/null || cli client list; } | grep " user=${AGENT_USER:-[^ ]*} "; }
                  is_replaced() { agent name slotmesh-replaced | grep -q ' name=slotmesh-replaced '; }
                  cli ping | grep -q PONG || { echo "loads its keys"; exit 1; }
                  ! is_replaced || { echo "was replaced"; exit 1; }
                  # In a roll-out, older primaries may not have the user or its password yet. Only the agent knows which are ours:
                  # a restored nodes.conf names those of the original.
                  for peer in $(agent | awk -F ' name=slotmesh-primaries=' '{ sub(/ .*/, "", $2); gsub(/,/, " ", $2); print $2 }'); do
                    (seconds=1 cli -h "$peer" --user default acl setuser "$REPLICATION_USER" on ">$REPLICATION_PASSWORD" '~*' +@all) > /dev/null 2>&1
                  done
                  grep -qs "$POD_UID" synced || cli info replication | grep -q master_link_status:up || {
                    grep -q 'myself.* connected [0-9]' nodes.conf && cli cluster info | grep -q cluster_state:ok
                  } || { echo "has no slots, and is not in sync with a primary"; exit 1; }
                  echo "$POD_UID" > synced
                  cli config set cluster-node-timeout 5000 | grep OK
            periodSeconds: 2
            timeoutSeconds: 5
            # An hour, to load and to sync.
            failureThreshold: 1800
          # A frozen server still accepts connections, hence PING. A server that was replaced must get no clients.
          # The link to the primary must not count here: a replica would stop being Ready just when it has to take over.
          readinessProbe:
            exec:
              command:
                - sh
                - -c
                - |
                  cli() { timeout "${seconds:-4}" valkey-cli ${CLI_OPTIONS-} "$@"; }
                  # The agent speaks through the name of its connection. Redis cannot filter the list by a name.
                  agent() { { cli -e client list "$@" 2> /dev/null || cli client list; } | grep " user=${AGENT_USER:-[^ ]*} "; }
                  is_replaced() { agent name slotmesh-replaced | grep -q ' name=slotmesh-replaced '; }
                  cli ping | grep -q PONG || { echo "does not answer"; exit 1; }
                  ! is_replaced || { echo "was replaced"; exit 1; }
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                # A primary ends when another server has its slots and keys. The first second is for a replica that is just
                # taking over, the last one for clients that have yet to be redirected.
                command:
                  - sh
                  - -c
                  - |
                    sleep 1; while grep -q 'myself.* connected [0-9]' nodes.conf; do sleep 0.2; done; sleep 1
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: {"limits":{"memory":"512Mi"},"requests":{"cpu":"100m","memory":"256Mi"}}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: slotmesh.dev/v1alpha1
kind: GossipCluster
metadata:
  name: "store"
spec:
  owners:
    selector:
      matchLabels: {app: "store"}
    port: 6379
    valkey: {}
    # So many pods own slots. Each other pod is a replica.
    primaries: 3
    # Slots wait for a pod's disk without end. To give its keys up, set 0 for a moment.
    holdSeconds: 2147483647
  balancing:
    # Replicas take over also when most primaries are gone simultaneously.
    maxUnhealthyPercent: 100
