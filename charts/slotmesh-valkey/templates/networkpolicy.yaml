{{- $name := include "store.name" . -}}
# The cluster bus has no password, and believes whoever has a known node ID, such as a restored copy of a server.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ printf "%s-bus" $name | quote }}
spec:
  podSelector:
    matchLabels: {app: {{ quote $name }}}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: {{ quote $name }}}
    {{- if .Values.networkPolicy.admitClients }}
    {{- $others := default list .Values.networkPolicy.clientNamespaces }}
    {{- if has "*" $others }}
    - ports:
    {{- else }}
    # Clients and agents of this namespace. Policies add up, so one of your own can admit other namespaces.
    - from:
        - podSelector: {}
        {{- with $others }}
        - namespaceSelector:
            matchExpressions:
              - {key: kubernetes.io/metadata.name, operator: In, values: {{ toJson . }}}
        {{- end }}
      ports:
    {{- end }}
        - {port: 6379}
        - {port: 1, endPort: 16378}
        - {port: 16380, endPort: 65535}
    {{- else }}
    - from:
        - podSelector:
            matchLabels: {slotmesh.dev/cluster: {{ quote $name }}}
      ports:
        - {port: 6379}
        # Agents try this port to tell a busy pod from a dead one.
        - {port: 9}
    {{- end }}
