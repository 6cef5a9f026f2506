# The speaker's role for --egress, which the Helm chart and manifests/components/egress share.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - speaker.yaml
