apiVersion: v2
name: crier
description: A load balancer for bare-metal Kubernetes that replaces MetalLB and fails over in about 0.1 s
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
dependencies:
  - name: crds
    version: 1.0.0
    condition: crds.enabled
