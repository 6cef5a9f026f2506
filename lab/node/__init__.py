"""Simulates for the lab what Kubernetes runs on a node: kubelet, pods and kube-proxy."""
