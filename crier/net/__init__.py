"""Linux networking without knowledge of Kubernetes: ARP, NDP, socket filters, netlink, nftables and BPF."""
