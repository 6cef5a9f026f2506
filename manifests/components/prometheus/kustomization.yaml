# Monitors for the Prometheus operator, alerts, and a dashboard. Grafana's sidecar finds the dashboard by its label.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
namespace: metallb-system
resources:
  - monitors.yaml
  - ../../chart/files/prometheus
