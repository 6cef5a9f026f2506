"""Plays what Kubernetes runs on a node: kubelet, pods and kube-proxy."""
