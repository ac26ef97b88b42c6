# One gateway on SQLite: docs/operations/containers.md. Nobody serves new calls while it stops, so
# it stops at once, and gives running calls less time.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../gateway]
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: gateway}
      spec:
        replicas: 1
        minReadySeconds: 0
        template:
          spec:
            terminationGracePeriodSeconds: 120
            containers:
              - name: gateway
                env: [{name: STOP_AFTER_S, value: "60"}]
                lifecycle: null
