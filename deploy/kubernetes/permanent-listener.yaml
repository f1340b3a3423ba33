# One listener with its own volume, from which trex-recover takes the writes since the last backup.
# docs/kubernetes.md describes it. Whoever can write to that volume decides what a recovery restores.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: trex-permanent-listener
  labels: {app: trex}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # A store with the largest state takes 2 GiB, and so does its copy. The copy leaves up to half of the volume free.
    requests: {storage: 10Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: trex-permanent-listener
  labels: {app: trex}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: trex, part: permanent-listener}
  template:
    metadata:
      labels: {app: trex, part: permanent-listener}
    spec:
      # Its volume should not be lost together with a voter's.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: trex, part: voter}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: listener
          image: &image trex:0.15.0
          # Each cluster gets its own directory, so that the listener still starts after a switch-over.
          # The kubelet opens the files to the group whenever it mounts the volume, which a listener rejects.
          command:
            - sh
            - -euc
            - |
              directory=/var/lib/trex/$(sed -n 's/^cluster_id = "\(.*\)".*/\1/p' "$TREX_CONFIG")
              [ ! -d "$directory" ] || chmod -R go= "$directory"
              exec trex-listener run --name permanent --dir "$directory" --history 256MiB \
                --credentials /etc/trex/credentials/listener --health 0.0.0.0:9080
          env: &environment
            - {name: TREX_CONFIG, value: /etc/trex/cluster/cluster.toml}
          securityContext: &container
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          ports:
            - {name: health, containerPort: 9080}
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 100m, memory: 512Mi, ephemeral-storage: 128Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trex}
            - {name: tmp, mountPath: /tmp}
            - {name: cluster, mountPath: /etc/trex/cluster}
            - {name: listener, mountPath: /etc/trex/credentials/listener}
        # trex-recover saves the store from here, because `kubectl exec` needs a running container. The listener
        # does not start after it has seen two conflicting logs, and may then have the only copy of the data.
        - name: reader
          image: *image
          args: [sh, -c, 'trap exit TERM; sleep infinity & wait']
          env: *environment
          securityContext: *container
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trex}
            - {name: tmp, mountPath: /tmp}
            - {name: cluster, mountPath: /etc/trex/cluster}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: trex-permanent-listener}
        - name: tmp
          emptyDir: {}
        - name: cluster
          configMap: {name: trex-cluster}
        - name: listener
          secret: {secretName: trex-listener, defaultMode: 0440}
