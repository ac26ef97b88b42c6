# What three-nodes and one-node share. Apply one of those: docs/operations/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [admin.yaml, node.yaml]
components: [../image]
