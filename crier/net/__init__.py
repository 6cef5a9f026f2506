"""Frames, packet filters, netlink and nftables, without knowledge of Kubernetes."""
