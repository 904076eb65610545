# Valkey 9 or later, with a shell.
image: valkey/valkey:9
# Secrets for a private registry, each as `{name: ...}`.
imagePullSecrets: []

# The number of servers.
pods: 6
# So many of them own slots. Each other one is a replica.
primaries: 3

# The memory for the keys of one server, in Valkey's units.
maxmemory: 200mb
# A limit of memory must be above twice `maxmemory`: a server forks to sync a replica and to rewrite its file.
resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 512Mi}

disk:
  # The size of each server's volume. Kubernetes lets no upgrade change it: expand the claims themselves.
  size: 1Gi
  # Empty for the default StorageClass. No upgrade can change it either.
  storageClassName: ""

password:
  # A Secret in this namespace with the password of clients, agents and replicas. Give this, or set `none`.
  secretName: ""
  # The key of the password in that Secret.
  key: password
  # Let everybody in who reaches the servers.
  none: false

tls:
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`, as cert-manager makes it. The servers then speak only TLS. Choose this at the installation.
  secretName: ""

acl:
  # A Secret with an ACL file, for further users. It needs `password.secretName`.
  secretName: ""
  # The key of the file in that Secret.
  key: users.acl

# Further settings of `valkey.conf`, such as `maxmemory-policy: allkeys-lru`.
settings: {}

networkPolicy:
  # Admit everybody to all ports but the cluster bus, as without a policy. **Set `false` if policies of your own guard these pods**: policies add up.
  admitClients: true

# The time that a primary has to hand over its keys. Large servers need more.
terminationGracePeriodSeconds: 60
# The nodes of servers and agents.
nodeSelector: {}
# The taints that servers and agents tolerate.
tolerations: []
# Replaces the servers' preference for different zones.
affinity: {}
