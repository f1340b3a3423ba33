# Priorities for the pods of deploy/kubernetes. docs/kubernetes.md describes how to use them.
# They are separate because a namespace admin cannot create them, and Kubernetes rejects a pod
# whose class does not exist.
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
