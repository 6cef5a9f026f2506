# The installation for Kubernetes 1.27 to 1.29: the base without its admission policies, which these versions reject.
# `make image` writes it into dist/crier-before-1.30.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
components:
  - ../components/no-admission-policies
