# Priorities for the pods of deploy/kubernetes. docs/kubernetes.md describes how to use them.
# They are apart, because a namespace's admin may not create them, and Kubernetes refuses a pod
# that names a missing class.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: trex-voter
  labels: {app: trex}
description: All listeners and clients need the voters. So a voter is evicted after them.
value: 2000000
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: trex-listener
  labels: {app: trex}
description: A machine's programs need its listener. So it gets a place on a full machine, and is evicted after them.
value: 1000000
