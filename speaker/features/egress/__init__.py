"""Egress SNAT (`--egress`): the pods of a Service with `crier.dev/egress` send from the Service's VIP.

Each node SNATs its own pods, so all nodes send from the same address.  But replies arrive only at the node
that announces the VIP.  To tell where a reply belongs, the nodes divide the VIP's source ports into blocks of
256, and each lists its blocks in its Kubernetes Lease.

For example, the Service `mail` has 192.0.2.25, which node-1 announces.  Its pod 10.244.2.7 runs on node-2,
and connects to 203.0.113.9:25:

1. node-2 has written into its Lease that it holds the ports 40960 to 41215.  Its nftables table gives the
   connection the source 192.0.2.25:41000.
2. The server replies to 192.0.2.25:41000, so the reply arrives at node-1.
3. node-1's speaker has read the Lease, and has put the block into a BPF map.  The BPF program of connection
   persistence forwards the frame to node-2, whose conntrack translates it back to 10.244.2.7.

If the VIP moves to node-3, the connection goes on, because every node has the same map.  `ports.py` explains
how nodes get their blocks without a coordinator, and docs/internals/persistence.md#egress has the rest.

These modules do I/O:

    feature.py            reads the API, and writes the nftables table; `lease.py` writes the Lease
    networks.py           reads this node's addresses and routes
    flows.py              scans conntrack; `stale_flows.py` deletes the UDP entries that contradict the plan
    monitor.py            collects the evidence of faults, and records Events
    cleanup.py            removes everything in a speaker that no longer has `--egress`

These do none:

    planner.py            combines the following parts
    sources.py            finds the Services with egress; `pods.py` finds their pods
    ports.py              claims this node's blocks of source ports; `claims.py` has those of all nodes
    propagation.py        tracks when the other nodes know newly claimed blocks
    stale_owners.py       takes a VIP from an owner that has missed them
    snat_plan.py          plans the SNAT; `rules.py` makes an nftables table of it
    gateway_marks.py      adds the marks with which flows use the gateway of their pool
    steering.py           plans the maps with which the BPF program forwards replies
    scan_schedule.py      says when conntrack is scanned
    evidence.py           judges whether replies arrive, by the flows that `sample.py` keeps of each scan
    doubtful_networks.py  finds networks that may have no route back to the VIP
    exhaustion.py         finds that source ports have run out
    problems.py           says what cannot work; `report.py` makes the status and the metrics
"""
