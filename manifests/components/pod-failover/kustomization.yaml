# The component ha, and --pod-failover: if a node dies, its pods leave all Services in seconds instead of almost a minute.
# Needs Kubernetes 1.30. There are two controllers, because one may run on the failed node.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
namespace: metallb-system
components:
  - ../ha
resources:
  - ../../chart/files/pod-failover
patches:
  - target:
      kind: (Deployment|DaemonSet)
      name: (controller|speaker)
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/args/-
        value: --pod-failover
