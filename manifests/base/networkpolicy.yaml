# The policy of the controller. Speakers use the host's network, to which network policies do not apply. Their port 7946
# is protected by the gossip key, and port 9120 by TokenReview (docs/reference/security.md).
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: default-deny
  labels:
    app: metallb
spec:
  podSelector:
    matchLabels:
      app: metallb
  policyTypes: [Ingress, Egress]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: controller
  labels:
    app: metallb
spec:
  podSelector:
    matchLabels:
      app: metallb
      component: controller
  policyTypes: [Ingress, Egress]
  ingress:
    # The metrics and the kubelet's probes.
    - ports:
        - protocol: TCP
          port: 9120
        - protocol: TCP
          port: 17472
  egress:
    # The API server, on any port. Its address comes from the environment, not from DNS.
    - ports:
        - protocol: TCP
