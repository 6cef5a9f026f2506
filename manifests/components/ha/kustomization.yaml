# Two controllers: one is active, and the other takes over if the first fails. To replace MetalLB, apply manifests/base
# first, because Kubernetes would start a second controller of MetalLB.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
namespace: metallb-system
resources:
  - pdb.yaml
patches:
  - target:
      kind: Deployment
      name: controller
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: controller
      spec:
        replicas: 2
        template:
          spec:
            # If a node dies, its controller waits for that node or for another free one. Otherwise both controllers
            # would run on one node afterwards, and its failure would end both.
            topologySpreadConstraints:
              - maxSkew: 1
                topologyKey: kubernetes.io/hostname
                whenUnsatisfiable: DoNotSchedule
                matchLabelKeys: [pod-template-hash]
                labelSelector:
                  matchLabels:
                    app: metallb
                    component: controller
