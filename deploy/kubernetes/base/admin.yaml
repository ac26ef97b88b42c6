# Runs commands with the operator's files: kubectl exec admin-0 -- tallystick status
# Whoever may exec into this pod has the operator's key. Scale it to 0 while you do not need it.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: admin}
spec:
  selector:
    matchLabels: {app: tallystick-admin}
  template:
    metadata:
      labels: {app: tallystick-admin}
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
      containers:
        - name: admin
          image: tallystick
          command: [sleep, infinity]
          env:
            - {name: TALLYSTICK_PROFILE, value: /data/ledger}
            - {name: TMPDIR, value: /data} # `restore` unpacks epochs there
          # The AWS_* variables for `tallystick backup s3://BUCKET/PREFIX`.
          envFrom: [{secretRef: {name: admin, optional: true}}]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: data, mountPath: /data}, {name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
