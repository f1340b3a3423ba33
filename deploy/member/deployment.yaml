# An application whose pods are members of the ring web, for the cluster of deploy/kubernetes.
# docs/kubernetes.md describes how to install it.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: web
  labels: {app: web}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: web}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  labels: {app: web}
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      # Long enough for the server's preStop hook and its last requests.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        # Put your own image and arguments here.
        - name: server
          image: trex:0.15.0
          args: [python, -m, http.server, "8000", "--bind=$(POD_IP)"]
          env:
            - &address
              name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          lifecycle:
            # Keep serving until the member is out of service and the routers have noticed.
            preStop:
              sleep: {seconds: 10}
          securityContext: &container
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
        # Not a native sidecar: that would get SIGTERM only after the server has ended.
        - name: holder
          image: trex:0.15.0
          # Not `command`, which would replace the image's init process.
          args:
            - trex
            - members
            - join
            - $(MEMBER)
            - --keep
            # Refuse to join while the ring is missing. It could not be created afterwards.
            - --ring=$(RING)
            # With IPv6, write [$(POD_IP)] in these two lines.
            - --address=$(POD_IP):8000
            - --check=http://$(POD_IP):8000/
            # With --check-command and another image or `command`, set shareProcessNamespace: true
            # on the pod. Otherwise, checks that are killed accumulate as zombie processes.
            - --check-timeout=5s
            # Short, because a deleted pod never returns under its name.
            - --grace=30s
            # After a power cut, the voters may start long after this pod. The default is 5 s.
            - --deadline=3600
          env:
            - *address
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: RING, value: web}
            - {name: MEMBER, value: web/$(POD)}
            - {name: TREX_CONFIG, value: /etc/trex/cluster/cluster.toml}
            - {name: TREX_CREDENTIALS, value: /etc/trex/credentials/web}
          # A rollout continues only when the new member is up, so it cannot empty the ring.
          # Not a readiness probe: that would fail in all pods while the voters are down.
          startupProbe:
            exec:
              command:
                - python
                - -c
                - |
                  import os, sys, trex_paxos
                  with trex_paxos.connect_blocking() as client:
                      members = client.members(ring=os.environ["RING"])
                  if os.environ["MEMBER"] not in [each.id for each in members if each.state == "up"]:
                      sys.exit("The member is not up. See the log of the container holder")
            periodSeconds: 5
            timeoutSeconds: 20
            failureThreshold: 120
          securityContext: *container
          resources:
            requests: {cpu: 50m, memory: 128Mi}
          volumeMounts:
            - {name: cluster, mountPath: /etc/trex/cluster}
            - {name: credentials, mountPath: /etc/trex/credentials/web}
      volumes:
        - name: cluster
          configMap: {name: trex-cluster}
        - name: credentials
          secret: {secretName: trex-web, defaultMode: 0440}
