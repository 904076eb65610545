# The operator shows in status.plan what it would move, and moves nothing by choice. Slots whose owner failed get
# another one all the same. See the plan, then let it act:
#   kubectl get gossipcluster careful -o jsonpath='{.status.plan}'
#   kubectl patch gossipcluster careful --type merge -p '{"spec":{"balancing":{"mode":"Automatic"}}}'
apiVersion: slotmesh.dev/v1alpha1
kind: GossipCluster
metadata:
  name: careful
spec:
  balancing:
    mode: Preview
    # With more than a quarter of the members gone simultaneously, wait for a human or for their return.
    maxUnhealthyPercent: 25
