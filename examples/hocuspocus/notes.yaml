# Shared notes, sharded by their names. README.md says how to make the image and the Secret.
apiVersion: slotmesh.dev/v1alpha1
kind: GossipCluster
metadata:
  name: notes
spec:
  owners:
    selector:
      matchLabels: {app: notes}
    port: 1234
  router:
    key: {pathSegment: 2} # /notes/NAME
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: notes
spec:
  replicas: 3
  selector:
    matchLabels: {app: notes}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 50%}
  template:
    metadata:
      labels: {app: notes}
    spec:
      # The sleep below, and 25 s to save all notes.
      terminationGracePeriodSeconds: 30
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: server
          image: registry.example/notes:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: DATABASE_URL, valueFrom: {secretKeyRef: {name: notes, key: url}}}
          ports:
            - {name: http, containerPort: 1234}
            - {name: hand-over, containerPort: 7410}
          readinessProbe: {tcpSocket: {port: 1234}, periodSeconds: 1}
          lifecycle:
            # The routers stop sending to the pod before it closes its port.
            preStop: {sleep: {seconds: 2}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: notes
spec:
  podSelector:
    matchLabels: {app: notes}
  ingress:
    - from:
        - podSelector:
            matchExpressions: [{key: app.kubernetes.io/name, operator: In, values: [slotmesh-router, slotmesh-agent]}]
      ports: [{port: 1234}, {port: 9}] # agents try port 9 to tell a busy pod from a dead one
    # The pods ask each other to save. In a blue/green release, select both colours here.
    - from:
        - podSelector:
            matchLabels: {app: notes}
      ports: [{port: 7410}]
