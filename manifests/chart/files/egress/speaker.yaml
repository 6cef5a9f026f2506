apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: metallb-system:speaker-egress
  labels:
    app: metallb
rules:
  # Each speaker asks only for the pods of its node. A role cannot limit it to these.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: metallb-system:speaker-egress
  labels:
    app: metallb
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: metallb-system:speaker-egress
subjects:
  - kind: ServiceAccount
    name: speaker
    namespace: metallb-system
