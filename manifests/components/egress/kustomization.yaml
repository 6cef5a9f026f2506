# The pods of a Service with the annotation crier.dev/egress send from its address. The speakers may then read all pods.
# CRIER_EGRESS_POOLS limits this to the addresses of some pools (docs/reference/security.md).
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
namespace: metallb-system
resources:
  - ../../chart/files/egress
patches:
  - target:
      kind: DaemonSet
      name: speaker
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/args/-
        value: --egress
