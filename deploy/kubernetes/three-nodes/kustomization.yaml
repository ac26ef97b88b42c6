# A whole ledger, in the pods node-1 to node-3: docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base, disruption-budget.yaml, services.yaml]
patches:
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: node}
      spec:
        replicas: 3
        ordinals: {start: 1}
