"""Egress SNAT (`--egress`): the pods of a Service with `crier.dev/egress` send from the Service's VIP.

Each node SNATs its own pods, with source ports that no other node uses.  Replies arrive at the VIP's owner,
whose BPF program forwards each to the node that has its port.  See docs/egress-internals.md.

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
    snat_plan.py          plans the SNAT; `rules.py` makes an nftables table of it
    gateway_marks.py      adds the marks with which flows use the gateway of their pool
    steering.py           plans the maps with which the BPF program forwards replies
    scan_schedule.py      says when conntrack is scanned
    evidence.py           judges whether replies arrive, by the flows that `sample.py` keeps of each scan
    doubtful_networks.py  finds networks that may have no route back to the VIP
    exhaustion.py         finds that source ports have run out
    problems.py           says what cannot work; `report.py` makes the status and the metrics
"""
