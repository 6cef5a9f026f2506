"""Connection persistence and `--balance`: a BPF program forwards each packet to the node that has its flow.

When a VIP moves, the packets of open connections arrive at a node that has never seen them, and whose kernel
would reset them.  Nodes do not tell each other of their flows.  Instead, each node's BPF program tracks the
flows that the node serves, and *searches* for any other: it forwards the frame to its peers in turn, with new
MAC addresses.  A peer serves the packet if it has the flow, and otherwise returns it.

For example, the client 198.51.100.7 has a connection to 192.0.2.200:443, which node-3 serves:

1. node-3 is drained, and node-1 takes 192.0.2.200 over.  The client's next segment arrives at node-1.
2. node-1 does not have the flow, and forwards the segment to node-2.  node-2 returns it.
3. node-1 forwards it to node-3, and caches that.  node-3 has the flow, so its kube-proxy gets the segment.
   The pod's reply goes straight from node-3 to the client.
4. node-1 forwards all later segments to node-3 at once.  It serves the SYNs of new connections itself.

No packet of this passes through Python.  The speaker only fills the program's maps beforehand: with all VIPs,
and with the peers that have returned a test frame.  With `--balance`, the maps also say which node gets a SYN
in step 4.  docs/internals/persistence.md has the details and the limits.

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
