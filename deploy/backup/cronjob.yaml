# A backup every hour, for the cluster of deploy/kubernetes. docs/kubernetes.md describes how to install it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: trex-backup
  labels: {app: trex}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # 169 backups of the largest state, 256 MiB, take 43 GiB. A smaller volume keeps fewer.
    requests: {storage: 50Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: trex-backup
  labels: {app: trex}
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A failed run is retried after 10 s. The delay doubles each time, up to 6 minutes.
      backoffLimit: 14
      # A run that hangs must fail before the next one is due.
      activeDeadlineSeconds: 3300
      template:
        metadata:
          labels: {app: trex, part: backup}
        spec:
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            fsGroup: 10001
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: trex:0.15.0
              # Keep one week of hourly backups.
              command: [sh, /etc/trex/script/trex-backup, /var/lib/trex, "168"]
              env:
                - {name: TREX_CONFIG, value: /etc/trex/cluster/cluster.toml}
                - {name: TREX_CREDENTIALS, value: /etc/trex/credentials/backup}
                - {name: TREX_DEADLINE, value: "120"}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              resources:
                requests: {cpu: 100m, memory: 256Mi}
              volumeMounts:
                - {name: backups, mountPath: /var/lib/trex}
                - {name: script, mountPath: /etc/trex/script}
                - {name: cluster, mountPath: /etc/trex/cluster}
                - {name: credentials, mountPath: /etc/trex/credentials/backup}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: trex-backup}
            - name: script
              configMap: {name: trex-backup}
            - name: cluster
              configMap: {name: trex-cluster}
            - name: credentials
              secret: {secretName: trex-backup, defaultMode: 0440}
