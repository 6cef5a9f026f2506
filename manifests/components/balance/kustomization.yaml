# Layer 2: the node with an address spreads new connections over all nodes that can serve them.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
namespace: metallb-system
patches:
  - target:
      kind: DaemonSet
      name: speaker
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/args/-
        value: --balance
