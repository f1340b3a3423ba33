# A pod in which `kubectl exec` can reach the hourly backups. docs/kubernetes.md describes how to use it.
# Delete it afterwards, because the backup job cannot mount the volume on another node while this pod has it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: trex-backup-reader
  labels: {app: trex}
spec:
  selector:
    matchLabels: {app: trex, part: backup-reader}
  template:
    metadata:
      labels: {app: trex, part: backup-reader}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: reader
          image: trex:0.15.0
          args: [sleep, infinity]
          workingDir: /var/lib/trex
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          volumeMounts:
            - {name: backups, mountPath: /var/lib/trex}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: trex-backup}
