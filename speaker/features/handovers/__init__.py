"""Lets a VIP move between two nodes that work only if that harms no client, and has it moved back otherwise.

`crier/election/moves.py` says when a VIP should move.  The controller moves it, but cannot see the network.
So the speakers report what they see, in annotations of the Service's ServiceL2Status.  For example, node a
has 192.0.2.200 and is cordoned:

1. a sends SYNs for 192.0.2.200 to the MAC address of b, and all are accepted.  Connection persistence works
   between the two nodes, so a reports `safe-handover-to: b`, and the controller moves the VIP.
2. The VIP is on *probation* on b.  The client 198.51.100.7 sends SYNs, but b has no route back to it, and no
   handshake completes.  Port 443 works through a, so b reports `unanswered-clients: TCP/443/198.51.100.7`.
3. a finds earlier connections of this client in its conntrack, and adds `answered-before-by: a`.  The
   controller moves the VIP back.

    feature.py         the hooks for the control plane
    safe_handovers.py  before a move: which VIPs should leave this node, and which targets have passed a test
    reporter.py        runs these tests and reports the results; `idle_vips.py` finds VIPs without clients
    probation.py       after a move: whether the clients get replies
    client_watch.py    runs the probation on the new owner; `attempts.py` samples the clients' packets
    former_owner.py    confirms the new owner's report
    target_tests.py    compares another node with this one
    vip_flows.py       reads conntrack
    statuses.py        writes the annotations

Both checks miss a fault that hits only large packets, a few of many pods, or clients that never reach the new
node or that the former one does not know.  A Service without TCP ports, or with source ranges, is tested
only by the other Services of its move.  With BGP, the nodes that get a cordoned node's traffic are not
tested.
"""
