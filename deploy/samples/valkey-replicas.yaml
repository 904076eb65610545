# A Valkey cluster that keeps its keys: three primaries, a replica for each, and a disk for every server. It needs Valkey 9
# and a default StorageClass. Clients begin with the address store:6379. Create its password first:
#   kubectl create secret generic store-password --from-literal=password="$(openssl rand -hex 24)"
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
    # Clients and agents of this namespace. Policies add up, so one of your own can admit other namespaces.
    - from:
        - podSelector: {}
      ports:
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
  # No minReadySeconds: Kubernetes 1.33 ignores it here, and with it 1.37 deletes several Ready servers at once.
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
            - sh
            - -c
            - |
              # Editors begin a file with a byte order mark, or end it with line ends. Agents leave those out too.
              export PASSWORD_AS_SAVED="$REDISCLI_AUTH"
              REDISCLI_AUTH=${REDISCLI_AUTH#"$(printf '\357\273\277')"}
              line_ends=$(printf '\n\r')
              REDISCLI_AUTH=${REDISCLI_AUTH%"${REDISCLI_AUTH##*[!"$line_ends"]}"}
              [ -n "$REDISCLI_AUTH" ] || { echo "the password is empty: put one into the Secret, and delete this pod"; exit 1; }
              export REPLICATION_PASSWORD="$REDISCLI_AUTH"
              # Valkey takes its users from one file, so this adds ours to those of acl.secretName. Agents can read no key.
              hash=$(printf %s "$REDISCLI_AUTH" | sha256sum) && hash="#${hash%% *}"
              # An application that takes the password from the Secret sends it with its line end.
              as_saved=$(printf %s "$PASSWORD_AS_SAVED" | sha256sum) && as_saved="#${as_saved%% *}"
              {
                LC_ALL=C awk -v hashes="$hash $as_saved" '
                  { sub(/^\357\273\277/, ""); sub(/\r$/, "") }
                  NF && $1 !~ /^#/ { print; if ($2 == "default") has_default = 1 }
                  END { if (!has_default) print "user default on", hashes, "~* &* +@all" }' "${ACL_FILE:-/dev/null}" &&
                echo "user $REPLICATION_USER on $hash ~* +@all" &&
                echo "user $AGENT_USER on $hash -@all +info +multi +exec +cluster|nodes +cluster|info +cluster|meet +cluster|forget" \
                  "+cluster|addslotsrange +cluster|delslotsrange +cluster|setslot +cluster|bumpepoch +cluster|slot-stats" \
                  "+cluster|migrateslots +cluster|getslotmigrations +cluster|replicate +cluster|failover +client|pause" \
                  "+client|unpause +bgrewriteaof +function|list +function|load"
              } > "$USERS_FILE.new" && mv "$USERS_FILE.new" "$USERS_FILE" || exit 1
              exec valkey-server "$@" --aclfile "$USERS_FILE" --primaryauth "$REPLICATION_PASSWORD"
            - valkey-server
            - --port 6379
            - --protected-mode no
            - --save ""
            - --appendonly yes
            # The file can lack the last second or two after a power cut. `always` prevents that, and makes writes slower. With
            # either, a replica can take over without the last writes: only WAIT protects those.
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
            - name: REDISCLI_AUTH
              valueFrom:
                secretKeyRef: {name: "store-password", key: "password"}
            - {name: AGENT_USER, value: slotmesh}
            - {name: USERS_FILE, value: /users/users.acl}
            # An ACL file may restrict the user `default`, so the probes take another.
            - name: CLI_OPTIONS
              value: --user $(REPLICATION_USER)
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
                  # Editors begin a file with a byte order mark, or end it with line ends. Agents leave those out too.
                  export PASSWORD_AS_SAVED="$REDISCLI_AUTH"
                  REDISCLI_AUTH=${REDISCLI_AUTH#"$(printf '\357\273\277')"}
                  line_ends=$(printf '\n\r')
                  REDISCLI_AUTH=${REDISCLI_AUTH%"${REDISCLI_AUTH##*[!"$line_ends"]}"}
                  [ -n "$REDISCLI_AUTH" ] || { echo "the password is empty: put one into the Secret, and delete this pod"; exit 1; }
                  export REPLICATION_PASSWORD="$REDISCLI_AUTH"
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
                  cli config set cluster-node-timeout 5000 | grep OK || exit 1
                  echo "$POD_UID" > synced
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
                  # Editors begin a file with a byte order mark, or end it with line ends. Agents leave those out too.
                  export PASSWORD_AS_SAVED="$REDISCLI_AUTH"
                  REDISCLI_AUTH=${REDISCLI_AUTH#"$(printf '\357\273\277')"}
                  line_ends=$(printf '\n\r')
                  REDISCLI_AUTH=${REDISCLI_AUTH%"${REDISCLI_AUTH##*[!"$line_ends"]}"}
                  [ -n "$REDISCLI_AUTH" ] || { echo "the password is empty: put one into the Secret, and delete this pod"; exit 1; }
                  export REPLICATION_PASSWORD="$REDISCLI_AUTH"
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
            - {name: users, mountPath: /users}
      volumes:
        - {name: users, emptyDir: {medium: Memory}}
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
    valkey:
      username: slotmesh
      passwordSecretRef: {name: "store-password", key: "password"}
    # So many pods own slots. Each other pod is a replica.
    primaries: 3
    # Slots wait for a pod's disk without end. To give its keys up, set 0 for a moment.
    holdSeconds: 2147483647
  balancing:
    # Replicas take over also when most primaries are gone simultaneously.
    maxUnhealthyPercent: 100
