# The operator changes nothing while this is true, for example during maintenance of the control plane. Agents keep
# detecting failures and answering from the last map.
apiVersion: slotmesh.dev/v1alpha1
kind: GossipCluster
metadata:
  name: held
spec:
  paused: true
