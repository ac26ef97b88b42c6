# Two gateways on PostgreSQL: docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [disruption-budget.yaml, gateway.yaml, service.yaml]
components: [../image]
