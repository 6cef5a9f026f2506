"""SNATs the pods of this node to the address of their Service (`--egress`).  See docs/egress-internals.md.

These modules do I/O:

    feature.py        reads the API, and writes the table; `lease.py` writes the Lease
    networks.py       reads this node's addresses and routes
    flows.py          scans conntrack; `stale_flows.py` deletes the UDP entries that contradict the plan
    monitor.py        collects the evidence, and records Events

These do none:

    planner.py        puts the next four together
    sources.py        finds the Services that ask for egress; `pods.py` finds their pods
    ports.py          gets this node its blocks of source ports; `claims.py` has those of all nodes
    propagation.py    tracks when the other nodes know the new blocks
    translation.py    plans the SNAT; `rules.py` makes an nftables table of it
    gateway_marks.py  adds the marks with which flows use the gateway of their pool
    steering.py       plans the maps with which the BPF program forwards replies
    scan_schedule.py  says when conntrack is scanned
    evidence.py       judges whether replies arrive, by the flows that `sample.py` keeps of each scan
    return_paths.py   finds networks from which replies are doubtful
    exhaustion.py     finds that source ports have run out
    problems.py       says what cannot work; `report.py` makes the status and the metrics

`cleanup.py` removes all this in a speaker that no longer has `--egress`.
"""
