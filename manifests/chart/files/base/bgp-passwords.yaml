# Lets the speakers read the Secrets with passwords that BGPPeers name.  The controller writes the rules.  This file has no
# rules, so applying it again does not remove them.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: speaker-bgp-passwords
  namespace: metallb-system
  labels:
    app: metallb
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: speaker-bgp-passwords
  namespace: metallb-system
  labels:
    app: metallb
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: speaker-bgp-passwords
subjects:
  - kind: ServiceAccount
    name: speaker
    namespace: metallb-system
