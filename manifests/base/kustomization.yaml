# Crier with layer 2 and its own BGP, like MetalLB's "native" mode. The objects have MetalLB's names. So on a cluster
# with MetalLB, Crier replaces it and uses the existing addresses, pools and advertisements.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: metallb-system
resources:
  - ../crds
  - namespace.yaml
  - ../chart/files/base
  - networkpolicy.yaml
  - controller.yaml
  - speaker.yaml
# No registry has this name. `make image` writes a copy of these files with the real one, into dist/manifests.
images:
  - name: crier
    newTag: 0.2.0
