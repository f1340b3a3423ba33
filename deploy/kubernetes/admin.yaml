# Where to run `trex`: kubectl -n trex exec -it deploy/trex-admin -- trex status
# It has admin credentials. Delete it, and the Secret trex-admin, while you do not need it.
# It is a Deployment, because `kubectl drain` refuses a pod without a controller.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: trex-admin
  labels: {app: trex}
spec:
  selector:
    matchLabels: {app: trex, part: admin}
  template:
    metadata:
      labels: {app: trex, part: admin}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: admin
          image: trex:0.15.0
          args: [sleep, infinity]
          workingDir: /var/lib/trex
          env:
            - {name: HOME, value: /var/lib/trex}
            - {name: TREX_CONFIG, value: /etc/trex/cluster/cluster.toml}
            - {name: TREX_CREDENTIALS, value: /etc/trex/credentials/admin}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          volumeMounts:
            - {name: home, mountPath: /var/lib/trex}
            - {name: tmp, mountPath: /tmp}
            - {name: cluster, mountPath: /etc/trex/cluster}
            - {name: admin, mountPath: /etc/trex/credentials/admin}
      volumes:
        # Backups and recordings are lost with the pod: copy them out.
        - name: home
          emptyDir: {}
        # In memory, because trex-with-authority puts the cluster's secret keys here while it runs.
        - name: tmp
          emptyDir: {medium: Memory}
        - name: cluster
          configMap: {name: trex-cluster}
        - name: admin
          secret: {secretName: trex-admin, defaultMode: 0440}
