# Not a Deployment, because each gateway's journal of open holds must outlive its pod.
#
# Edit gateway.toml in gateway-0. After a change other than routes, delete that pod first, and the
# others once it is ready: a rollout restarts it last, so they would fetch its old settings.
#
# base/node.yaml says how to return a pod to `setup`. A replica with a new volume needs only
# `touch start`. gateway-0 first needs a current copy of its settings, keys and profile, without
# `lock` and the journals. It would give an old copy's prices to all replicas.
#
# If PostgreSQL has a private CA, copy the certificate to /data in each pod's `setup`.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: gateway}
spec:
  replicas: 2
  podManagementPolicy: Parallel # a pod is replaced even while another is down
  minReadySeconds: 10 # balancers find a gateway before the next gateway stops
  selector:
    matchLabels: {app: tallystick-gateway}
  template:
    metadata:
      labels: {app: tallystick-gateway}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      shareProcessNamespace: true # process 1 would ignore SIGTERM until it has a handler
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: tallystick-gateway}
      terminationGracePeriodSeconds: 660 # preStop, STOP_AFTER_S, and time to charge the calls
      initContainers:
        # A person creates the gateway's directory in gateway-0 here. A ConfigMap would not do,
        # because the console edits gateway.toml. The other pods are replicas, and need no files.
        - name: setup
          image: tallystick
          command:
            - sh
            - -c
            - |
              if [ "$POD" = "$(uname -n)" ]; then rm -f /data/start; fi
              if [ -e /data/start ]; then exit; fi
              echo "Waiting for the file /data/start."
              until [ -e /data/start ]; do sleep 1; done
              sleep 2 # lets `kubectl exec` return
          # The database's URL and secret, and the model servers' API keys.
          envFrom:
            - &secrets {secretRef: {name: gateway}}
            - {configMapRef: {name: repair, optional: true}}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: &mounts [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
      containers:
        - name: gateway
          image: tallystick
          command:
            - tallystick
            - gateway
            - run
            - --dir=/data/gateway
            - --listen=0.0.0.0:8080 # [::] in an IPv6 cluster
            - --admin-listen=0.0.0.0:8081
            - --metrics=0.0.0.0:9464
            - --stop-after-s=$(STOP_AFTER_S)
          env: [{name: STOP_AFTER_S, value: "600"}]
          envFrom: [*secrets]
          ports:
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 8081}
            - {name: metrics, containerPort: 9464}
          lifecycle:
            # Balancers still send new calls until they learn that the pod is stopping.
            preStop: {exec: {command: [sleep, "10"]}}
          # The port opens once the ledger and the database respond.
          startupProbe: {tcpSocket: {port: http}, periodSeconds: 2, failureThreshold: 1800}
          # Not /health, which fails while the model servers are down.
          livenessProbe: {tcpSocket: {port: http}, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe:
            httpGet: {path: /ready/gateway, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {requests: {cpu: 500m, memory: 1Gi}}
          securityContext: *restricted
          volumeMounts: *mounts
      volumes: [{name: tmp, emptyDir: {}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
