"""Decides which node announces a Service's VIP in layer 2.  Does no I/O.

The controller, the speakers and the command `crier` all use these rules, so they agree without talking to
each other.  For the Service `web` with 192.0.2.10:

    reasons.py          Is it announced at all?  Yes: it is a LoadBalancer, and a pool has the address.
    candidates.py       Which nodes may announce it?  An L2Advertisement selects node-1, node-2 and node-3,
    subnets.py          but node-3 has no interface in 192.0.2.0/24, so it is only the fallback.
    node_order.py       In which order?  node-2 first, because the controller has placed `web` there
    annotated_nodes.py  with the annotation `crier.dev/node`.
    ranking.py          Which of them are doubtful, and so come last?  None.
    owner.py            Which one does it now?  node-2 is down, so node-1; `move_causes.py` has that cause.
    moves.py            Should the VIP leave a node that works?  Yes, if node-1 is cordoned.

`cluster_state.py` holds the objects that these rules read.
"""
