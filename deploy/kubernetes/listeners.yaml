# A listener on each machine. docs/kubernetes.md describes how to install it.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: trex-listener
  labels: {app: trex}
spec:
  selector:
    matchLabels: {app: trex, part: listener}
  template:
    metadata:
      labels: {app: trex, part: listener}
    spec:
      # Programs reach only their own node's listener, so run on tainted nodes too. To exclude nodes, extend nodeSelector.
      tolerations:
        - operator: Exists
      nodeSelector: {kubernetes.io/os: linux}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: listener
          image: trex:0.15.0
          command:
            - trex-listener
            - run
            # Not the root of the volume, which belongs to root and is open to all.
            - --dir=/var/lib/trex/listener
            - --history=2GiB
            - --credentials=/etc/trex/credentials/listener
            - --http=0.0.0.0:8270
            - --http-certificate=/etc/trex/https/tls-combined.pem
            - --health=0.0.0.0:9080
          env:
            - {name: TREX_CONFIG, value: /etc/trex/cluster/cluster.toml}
            - name: TREX_LISTENER_NAME
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          # This ConfigMap and the Secret of the same name turn on etcd's API.
          envFrom:
            - configMapRef: {name: trex-etcd, optional: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          ports:
            - {name: http, containerPort: 8270}
            - {name: etcd, containerPort: 2379}
            - {name: health, containerPort: 9080}
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 10
            failureThreshold: 6
          resources:
            # When a disk gets full, the kubelet first evicts the pods that use more than they request.
            # 4Gi is enough for the history and the largest state. Raise it together with --history.
            requests: {cpu: 100m, memory: 512Mi, ephemeral-storage: 4Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trex}
            - {name: tmp, mountPath: /tmp}
            - {name: https, mountPath: /etc/trex/https}
            - {name: cluster, mountPath: /etc/trex/cluster}
            - {name: listener, mountPath: /etc/trex/credentials/listener}
            - {name: etcd, mountPath: /etc/trex/credentials/etcd}
      volumes:
        # This data is safe to lose: the listener downloads the state again, but only the recent history.
        - name: data
          emptyDir: {}
        - name: tmp
          emptyDir: {}
        - name: https
          secret: {secretName: trex-https, defaultMode: 0440}
        - name: cluster
          configMap: {name: trex-cluster}
        - name: listener
          secret: {secretName: trex-listener, defaultMode: 0440}
        - name: etcd
          secret: {secretName: trex-etcd, defaultMode: 0440, optional: true}
---
# A program finds the listener of its own machine at https://trex-listener.trex:8270, and its etcd
# endpoint at port 2379.
apiVersion: v1
kind: Service
metadata:
  name: trex-listener
  labels: {app: trex}
spec:
  internalTrafficPolicy: Local
  # While the voters are down, a listener is not ready but still serves reads. Its node has no other listener.
  publishNotReadyAddresses: true
  selector: {app: trex, part: listener}
  ports:
    - {name: http, port: 8270}
    - {name: etcd, port: 2379}
