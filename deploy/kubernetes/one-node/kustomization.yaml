# One provider's node of a shared ledger, in the pod node-0: docs/operations/containers.md.
# No disruption budget spans the providers' clusters, so agree on times for maintenance.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base, service.yaml]
