# Three voters. docs/kubernetes.md describes how to install, upgrade and repair them.
apiVersion: v1
kind: Service
metadata:
  name: trex
  labels: {app: trex}
spec:
  clusterIP: None
  # Voters must find each other before they are ready: the first election needs all of them.
  publishNotReadyAddresses: true
  selector: {app: trex, part: voter}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: trex
  labels: {app: trex}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: trex, part: voter}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: trex
  labels: {app: trex}
spec:
  serviceName: trex
  replicas: 3
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {app: trex, part: voter}
  template:
    metadata:
      labels: {app: trex, part: voter}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: trex, part: voter}
      # A leader hands leadership over before it stops.
      terminationGracePeriodSeconds: 30
      securityContext: &security
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: format
          image: &image trex:0.15.0
          # A volume without a journal is new, or it was lost. Only you know which: the file
          # format/POD permits formatting it. The file holds the time at which you gave the permission,
          # so that a forgotten one expires. The voter can only join an existing cluster, unless the
          # file format/new-cluster exists too, which is only for the first installation.
          # While trex-recover works on the volumes, the ConfigMap trex-hold keeps the pod waiting here.
          command:
            - sh
            - -euc
            - |
              voter=$((${HOSTNAME##*-} + 1))
              if [ -e /etc/trex/hold/hold ]; then
                echo "$HOSTNAME waits for trex-recover to finish, because the ConfigMap trex-hold exists." >&2
                trap 'exit 1' TERM
                while :; do sleep 1; done
              fi
              if ls "$TREX_DATA/voter-$voter/journal" 2>/dev/null | grep -q "journal$"; then exit 0; fi
              if [ ! -e "/etc/trex/format/$HOSTNAME" ]; then
                echo "The volume of $HOSTNAME has no journal. docs/kubernetes.md says what to do." >&2
                exit 1
              fi
              given=$(grep -Ex '[1-9][0-9]{9}' "/etc/trex/format/$HOSTNAME") || given=0
              age=$(($(date +%s) - given))
              if [ "${age#-}" -gt 3600 ]; then
                echo "The volume of $HOSTNAME has no journal, and its entry in the ConfigMap trex-format" \
                  'is not a time within an hour of now, as from `date +%s`. Delete that ConfigMap.' \
                  "docs/kubernetes.md says when and how to create it." >&2
                exit 1
              fi
              if [ -e /etc/trex/format/new-cluster ]; then set -- --new-cluster; fi
              trex-voter format --id "$voter" "$@"
          env: &environment
            - {name: TREX_CONFIG, value: /etc/trex/cluster/cluster.toml}
            - {name: TREX_DATA, value: /var/lib/trex}
          securityContext: &container
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &mounts
            - {name: data, mountPath: /var/lib/trex}
            - {name: cluster, mountPath: /etc/trex/cluster}
            - {name: format, mountPath: /etc/trex/format}
            - {name: hold, mountPath: /etc/trex/hold}
            - {name: voter-1, mountPath: /etc/trex/credentials/voter-1}
            - {name: voter-2, mountPath: /etc/trex/credentials/voter-2}
            - {name: voter-3, mountPath: /etc/trex/credentials/voter-3}
      containers:
        - name: voter
          image: *image
          command:
            - sh
            - -euc
            - |
              voter=$((${HOSTNAME##*-} + 1))
              exec trex-voter run --id "$voter" --credentials "/etc/trex/credentials/voter-$voter" \
                --health 0.0.0.0:9080
          env: *environment
          securityContext: *container
          ports:
            - {name: health, containerPort: 9080}
          # A voter answers only after it has loaded its state. Allow ten minutes for a large one.
          startupProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 2
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: health}
            periodSeconds: 2
          livenessProbe:
            httpGet: {path: /livez, port: health}
            periodSeconds: 10
            failureThreshold: 6
          resources:
            # For a service, request what the voter and the verification of its snapshot need, and
            # set an equal limit. The voter then starts no verification that would get its pod
            # killed or evicted.
            # The storage is for the log. Without a request, a full disk would evict the voter first.
            requests: {cpu: 500m, memory: 512Mi, ephemeral-storage: 128Mi}
          volumeMounts: *mounts
      volumes:
        - name: cluster
          configMap: {name: trex-cluster}
        - name: format
          configMap: {name: trex-format, optional: true}
        - name: hold
          configMap: {name: trex-hold, optional: true}
        - name: voter-1
          secret: {secretName: trex-voter-1, defaultMode: 0440}
        - name: voter-2
          secret: {secretName: trex-voter-2, defaultMode: 0440}
        - name: voter-3
          secret: {secretName: trex-voter-3, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
