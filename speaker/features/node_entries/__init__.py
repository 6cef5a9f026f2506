"""Supports pool entries that are exactly a node's own address (`crier/policy/node_entries.py`).

The node's kernel and kube-proxy serve such an address, so the speaker announces nothing.  It only tells the
controller what the Kubernetes API does not show: its gossip port, default gateways, kube-proxy's mode,
the node's listening ports, and a Cilium that would cut the node off.
"""
