apiVersion: v2
name: slotmesh-valkey
description: A Valkey cluster with replicas and disks, whose slots and failovers SlotMesh manages.
type: application
version: 0.3.0
appVersion: "9"
kubeVersion: ">=1.33.0-0"
keywords: [valkey, redis, cluster, slotmesh]
annotations:
  artifacthub.io/license: Apache-2.0
