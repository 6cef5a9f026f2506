"""Connection persistence and `--balance`: a BPF program forwards each packet to the node that has its flow.

When a VIP moves, the packets of open connections arrive at a node that has never seen them.  Instead of
resetting them, that node *searches*: it forwards the packet to its peers in turn, until one has the flow.
With `--balance`, it also spreads new flows over the nodes.  docs/persistence-internals.md explains the
method.

    feature.py     the hooks for the control plane; `dataplane.py` has those for the data plane
    manager.py     replaces the previous speaker's program; `lifecycle.py` decides when
    writer.py      writes the BPF maps; `contents.py` collects their entries
    paths.py       which peers can be reached in layer 2; `path_tests.py` and `probes.py` send the tests
    vips.py        which VIPs and ports the program handles; `scope.py`: on which interfaces
    balancer.py    which node gets which new flows; `plan.py` computes that
    hook_watch.py  keeps the program first on each interface, and tests it there
    spares.py      resends a UDP datagram that a search has lost
    cleaning.py    deletes expired flows, and grows the tables
    report.py      status and metrics
    kernel/        the program itself, and the code that loads it and accesses its maps
"""
