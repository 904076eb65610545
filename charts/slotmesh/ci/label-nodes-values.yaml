# GossipClusters may run their agents only beside their pods.
rbac:
  labelNodes: true
