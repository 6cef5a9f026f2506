"""The speaker's optional features.  Layer 2 and BGP work without this folder.

    persistence/        connection persistence and `--balance`: a BPF program keeps each flow on its node
    symmetric_routing/  sends the replies from a pool through its gateway (`crier.dev/gateways`)
    egress/             SNATs pods to their Service's address (`--egress`).  It needs the two above.
    handovers/          tests the target node before a VIP's planned move, and its clients afterwards
    node_entries/       reports what the controller must know before Services get a node's own address
    pod_failover/       reports dead nodes, so that the controller takes their pods out of the Services
    bgp_failover/       makes a dead node's BGP routes lose, by a lower MED (`crier.dev/gossip-failover`)
    dynamic_pools/      follows the addresses that pools get from the LAN
    lan_prefix/         finds the LAN's IPv6 prefix for pools like `::200-::250`.  It needs dynamic_pools.
    dhcp/               the DHCP client for pools with the entry `0.0.0.0/32`.  It needs dynamic_pools.

The core never imports a feature.  `speaker/feature_list.py` says when each one is loaded, and its
`feature.py` implements the hooks of `speaker/controlplane/feature.py`.
"""
