# The store of docs/add-ons/store.md, for the cluster of deploy/kubernetes. README.md describes
# how to install, update and scale it.
apiVersion: v1
kind: Service
metadata:
  name: store-nodes
  labels: {app: store}
spec:
  clusterIP: None
  # A node gets writes, and may be copied from, before it is ready.
  publishNotReadyAddresses: true
  selector: {app: store}
---
# Users find a current node at http://store.trex:8000.
apiVersion: v1
kind: Service
metadata:
  name: store
  labels: {app: store}
spec:
  selector: {app: store}
  ports:
    - {name: http, port: 8000, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: store
  labels: {app: store}
spec:
  # A write needs two of a key's three owners.
  maxUnavailable: 1
  selector:
    matchLabels: {app: store}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: store
  labels: {app: store}
spec:
  serviceName: store-nodes
  # Before you lower this, remove the last nodes from the ring.
  replicas: 3
  # After a full stop, the first pod may need the data of a later one to become ready.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {app: store}
  template:
    metadata:
      labels: {app: store}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: store}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: store}
      # Give a node time to report its shutdown, so that writes do not wait for its lease to expire.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: node
          image: trex:0.15.0
          command:
            - python
            - /etc/trex/program/ring_store.py
            - $(POD)
            - "8000"
            # Not the pod's name: after a restart, DNS caches have its old address for a while.
            - --host=$(POD_IP)
            - --zone=$(ZONE)
            - --file=/var/lib/trex/store.sqlite
          env:
            - {name: TREX_CONFIG, value: /etc/trex/cluster/cluster.toml}
            - {name: TREX_CREDENTIALS, value: /etc/trex/credentials/store}
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            # Kubernetes 1.35 copies this label from the machine. Without it, the node has no zone.
            - name: ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          ports:
            - {name: http, containerPort: 8000}
          readinessProbe:
            httpGet:
              path: /
              port: http
              httpHeaders: [{name: Probe, value: ready}]
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet:
              path: /
              port: http
              httpHeaders: [{name: Probe, value: live}]
            # A starting node does not respond until it reaches the voters and its old lease has expired.
            initialDelaySeconds: 120
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            # The Service still sends requests for a moment after the pod is deleted.
            preStop:
              exec: {command: [sleep, "5"]}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/trex}
            - {name: tmp, mountPath: /tmp}
            - {name: program, mountPath: /etc/trex/program}
            - {name: cluster, mountPath: /etc/trex/cluster}
            - {name: credentials, mountPath: /etc/trex/credentials/store}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: program
          configMap: {name: store-program}
        - name: cluster
          configMap: {name: trex-cluster}
        - name: credentials
          secret: {secretName: trex-store, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
