# The sample of this name without its password, for the tests' many clients. Made by `make manifests`.
apiVersion: slotmesh.dev/v1alpha1
kind: GossipCluster
metadata:
  name: cache
spec:
  owners:
    selector:
      matchLabels: {app: cache}
    port: 6379
    valkey: {}
  balancing:
    # Also when most pods are gone simultaneously, the others take over: there is nothing to lose.
    maxUnhealthyPercent: 100
---
apiVersion: v1
kind: Service
metadata:
  name: cache
spec:
  clusterIP: None
  selector: {app: cache}
  ports:
    - {name: valkey, port: 6379}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cache-servers
spec:
  podSelector:
    matchLabels: {app: cache}
  policyTypes: [Ingress]
  ingress:
    # The cluster bus has no password.
    - from:
        - podSelector:
            matchLabels: {app: cache}
    # Clients and agents of this namespace. Policies add up, so one of your own can admit other namespaces.
    - from:
        - podSelector: {}
      ports:
        - {port: 6379}
        # Agents try this port to tell a busy pod from a dead one.
        - {port: 9}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cache
spec:
  serviceName: cache
  replicas: 6
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: cache}
  template:
    metadata:
      labels: {app: cache}
      annotations:
        # Otherwise cluster-autoscaler removes no node that runs a server.
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: data
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: cache}
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: valkey
          image: docker.io/valkey/valkey:9
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          # The server keeps nodes.conf here.
          workingDir: /data
          command:
            - valkey-server
            - --port 6379
            - --protected-mode no
            - --save ""
            - --maxmemory 200mb
            - --maxmemory-policy allkeys-lru
            - --cluster-enabled yes
            - --cluster-require-full-coverage no
            - --cluster-allow-replica-migration no
            # Servers tell each other twice in this time which slots they have. New ones wait for that.
            - --cluster-node-timeout 5000
            # For balancing.objective: Load.
            - --cluster-slot-stats-enabled yes
          ports:
            - {name: valkey, containerPort: 6379}
          # The Service must lead no client to a new server before that can redirect it: until the server has heard
          # who has slots, and for two seconds after its start, it answers CLUSTERDOWN.
          startupProbe:
            exec:
              command: [sh, -c, "grep -q 'connected [0-9]' nodes.conf && sleep 2"]
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 3600
          readinessProbe:
            tcpSocket: {port: valkey}
            periodSeconds: 1
          lifecycle:
            preStop:
              exec:
                # The slots of a pod that ends go to other pods with their keys. It ends when they are gone.
                # The server lists its slots in this file, so the hook needs neither password nor certificate.
                command:
                  - sh
                  - -c
                  - while grep -q 'myself.* connected [0-9]' nodes.conf; do sleep 0.2; done
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
      volumes:
        - {name: data, emptyDir: {}}
