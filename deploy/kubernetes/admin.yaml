# Where to run `trex`: kubectl -n trex exec -it trex-admin -- trex status
# It has admin credentials. Delete it, and the Secret trex-admin, while you do not need it.
apiVersion: v1
kind: Pod
metadata:
  name: trex-admin
  labels: {app: trex, part: admin}
spec:
  terminationGracePeriodSeconds: 1  # as the first process, sleep ignores SIGTERM
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    fsGroup: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: admin
      image: trex:0.6.0
      command: [sleep, infinity]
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
    - name: tmp
      emptyDir: {}
    - name: cluster
      configMap: {name: trex-cluster}
    - name: admin
      secret: {secretName: trex-admin, defaultMode: 0440}
