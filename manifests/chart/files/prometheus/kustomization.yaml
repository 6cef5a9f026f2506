# Token, alerts and dashboard, which the Helm chart and manifests/components/prometheus share.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - scraper.yaml
  - alerts.yaml
configMapGenerator:
  - name: crier-dashboard
    files:
      - dashboard.json
    options:
      disableNameSuffixHash: true
      labels:
        app: metallb
        grafana_dashboard: "1"
