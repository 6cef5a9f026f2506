apiVersion: v1
kind: ServiceAccount
metadata:
  name: controller
  labels:
    app: metallb
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: metallb-system:controller
  labels:
    app: metallb
rules:
  - apiGroups: [""]
    resources: [services, namespaces]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [services/status]
    verbs: [update]
  # The controller never allocates an address that a node has.  It also finds L2Advertisements that select the same nodes.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # A VIP goes to the node of its pods.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
  # The status page shows the speakers' Events.
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
  # Used to check if a client may read the metrics.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: controller
  labels:
    app: metallb
rules:
  - apiGroups: [metallb.io]
    resources: [ipaddresspools, l2advertisements, bgpadvertisements, bgppeers, bfdprofiles, communities]
    verbs: [get, list, watch]
  - apiGroups: [metallb.io]
    resources: [ipaddresspools/status]
    verbs: [update]
  - apiGroups: [metallb.io]
    resources: [configurationstates]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [metallb.io]
    resources: [configurationstates/status]
    verbs: [patch]
  # The controller creates the Secret with the gossip key. The Deployment is the owner of the Secret.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  # The controller lets the speakers read the Secrets with passwords that BGPPeers name (bgp-passwords.yaml).  Kubernetes
  # lets it give only permissions that it has itself.  It reads no other Secret than the one with the gossip key.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, list, watch]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles]
    resourceNames: [speaker-bgp-passwords]
    verbs: [get, patch]
  - apiGroups: [apps]
    resources: [deployments]
    resourceNames: [controller]
    verbs: [get]
  # The controller pauses while the pod of MetalLB's controller exists.  The status page lists the pods, too.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  # The annotation crier.dev/node of a Service follows the node that announces it.
  - apiGroups: [metallb.io]
    resources: [servicel2statuses]
    verbs: [list, watch]
  # For the status page: the speakers' statuses, and a token to read their documents.
  - apiGroups: [metallb.io]
    resources: [servicebgpstatuses]
    verbs: [list]
  - apiGroups: [""]
    resources: [serviceaccounts/token]
    resourceNames: [crier-viewer]
    verbs: [create]
  # If there are several controllers, only the holder of the Lease crier-controller is active.  The others contain the
  # addresses of deleted Services, which get them again, the addresses that pools have from the LAN, and the incidents.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [crier-controller, crier-former-addresses, crier-dynamic-pools, crier-incidents, crier-incident-archive]
    verbs: [get, update]
  # The speakers' Leases contain the addresses that their nodes have.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: metallb-system:controller
  labels:
    app: metallb
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: metallb-system:controller
subjects:
  - kind: ServiceAccount
    name: controller
    namespace: metallb-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: controller
  labels:
    app: metallb
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: controller
subjects:
  - kind: ServiceAccount
    name: controller
