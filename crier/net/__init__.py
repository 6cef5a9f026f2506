"""Linux networking without knowledge of Kubernetes: ARP and NDP frames, socket filters, netlink, nftables and
BPF.
"""
