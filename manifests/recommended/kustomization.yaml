# The installation for a cluster without MetalLB: the base and the component ha, for any number of nodes.
# `make image` writes it into dist/crier.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: metallb-system
resources:
  - ../base
components:
  - ../components/ha
patches:
  # Each controller needs a node of its own only while there is one. A node with a taint does not count, or the second
  # controller of a small cluster would wait for it forever. Nodes of the control plane do count, so that the
  # controllers of a cluster with three nodes stay apart while one node is drained or dead.
  - target:
      kind: Deployment
      name: controller
    patch: |-
      - op: add
        path: /spec/template/spec/topologySpreadConstraints/0/nodeTaintsPolicy
        value: Honor
      - op: add
        path: /spec/template/spec/tolerations/-
        value: {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      - op: add
        path: /spec/template/spec/tolerations/-
        value: {key: node-role.kubernetes.io/master, operator: Exists, effect: NoSchedule}
  # With this budget, `kubectl drain` of a cluster's only node would never end.
  - patch: |-
      $patch: delete
      apiVersion: policy/v1
      kind: PodDisruptionBudget
      metadata:
        name: controller
        namespace: metallb-system
