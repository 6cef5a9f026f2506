# A service account for Prometheus, and the ClusterRole to read /metrics on port 9120.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: crier-scraper
  labels:
    app: metallb
automountServiceAccountToken: false
---
apiVersion: v1
kind: Secret
metadata:
  name: crier-scraper
  labels:
    app: metallb
  annotations:
    kubernetes.io/service-account.name: crier-scraper
type: kubernetes.io/service-account-token
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: crier-metrics
  labels:
    app: metallb
rules:
  - nonResourceURLs: [/metrics]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: crier-metrics
  labels:
    app: metallb
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: crier-metrics
subjects:
  - kind: ServiceAccount
    name: crier-scraper
    namespace: metallb-system
