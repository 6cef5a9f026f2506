# The speaker reads the ConfigMap bgpextras, which has further lines for FRR's configuration (docs/guides/frr.md).
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: speaker-frr
  labels:
    app: metallb
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [bgpextras]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: speaker-frr
  labels:
    app: metallb
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: speaker-frr
subjects:
  - kind: ServiceAccount
    name: speaker
