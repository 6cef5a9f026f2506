# Roles for users of the command `crier`. Until you bind them, only cluster administrators can use it (docs/operate/cli.md).
#
# `crier` connects to the speakers with a short-lived token of the service account crier-viewer.
# This token can only read the speakers' documents. The user's own token is never sent to them.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: crier-viewer
  namespace: metallb-system
  labels:
    app: metallb
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: crier-documents
  labels:
    app: metallb
rules:
  - nonResourceURLs: [/status, /why, /routes, /host]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: crier-documents
  labels:
    app: metallb
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: crier-documents
subjects:
  - kind: ServiceAccount
    name: crier-viewer
    namespace: metallb-system
---
# For users: `crier status`, `why`, `pools`, `events` and `simulate` read these resources in the whole cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: crier-viewer
  labels:
    app: metallb
rules:
  - apiGroups: [""]
    resources: [services, nodes, events]
    verbs: [get, list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list]
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingwebhookconfigurations, mutatingwebhookconfigurations]
    verbs: [list]
---
# For users: `crier drain` and `undrain` change nodes, `crier rebalance` changes the annotation of Services.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: crier-operator
  labels:
    app: metallb
rules:
  - apiGroups: [""]
    resources: [services, nodes, events]
    verbs: [get, list]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list]
  - apiGroups: [admissionregistration.k8s.io]
    resources: [validatingwebhookconfigurations, mutatingwebhookconfigurations]
    verbs: [list]
  - apiGroups: [""]
    resources: [nodes, services/status]
    verbs: [patch]
---
# For all users of `crier`: the resources in Crier's own namespace that have no secret, and the speakers' documents.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: crier-viewer
  namespace: metallb-system
  labels:
    app: metallb
rules:
  - apiGroups: [metallb.io]
    resources:
      - ipaddresspools
      - l2advertisements
      - bgpadvertisements
      - bfdprofiles
      - communities
      - servicel2statuses
      - servicebgpstatuses
      - configurationstates
    verbs: [list]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  - apiGroups: [""]
    resources: [serviceaccounts/token]
    resourceNames: [crier-viewer]
    verbs: [create]
---
# For operators, in addition.  BGPPeers may have passwords, and the proxy leads to every port of the speakers' nodes.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: crier-operator
  namespace: metallb-system
  labels:
    app: metallb
rules:
  - apiGroups: [metallb.io]
    resources: [bgppeers]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods/log, pods/proxy]
    verbs: [get]
