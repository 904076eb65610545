# Traefik as the Ingress controller, on every node, so that one is left whichever node is lost.
apiVersion: v1
kind: Namespace
metadata: {name: traefik}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: traefik}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik}
rules:
  - {apiGroups: [""], resources: [services, secrets, nodes], verbs: [get, list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik}
subjects:
  - {kind: ServiceAccount, name: traefik, namespace: traefik}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: traefik, namespace: traefik}
data:
  # Without these, a request or a gRPC stream stays for many minutes in a connection to a router whose node is lost.
  transports.yaml: |
    http:
      serversTransports:
        header-timeout: # for HTTP/1.1 and WebSockets
          forwardingTimeouts: {responseHeaderTimeout: 20s}
        pinging: # for gRPC
          forwardingTimeouts: {readIdleTimeout: 5s, pingTimeout: 10s}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: traefik, namespace: traefik}
spec:
  selector:
    matchLabels: {app: traefik}
  template:
    metadata:
      labels: {app: traefik}
    spec:
      serviceAccountName: traefik
      containers:
        - name: traefik
          image: traefik:v3.7.1
          command:
            - traefik
            - --entryPoints.web.address=:8000
            - --providers.kubernetesIngress
            - --providers.file.filename=/etc/traefik-dynamic/transports.yaml
            - --log.noColor
            - --global.checkNewVersion=false
            - --accessLog.filters.statusCodes=400-599
          readinessProbe: {tcpSocket: {port: 8000}, periodSeconds: 1}
          volumeMounts:
            - {name: dynamic, mountPath: /etc/traefik-dynamic}
      volumes:
        - {name: dynamic, configMap: {name: traefik}}
