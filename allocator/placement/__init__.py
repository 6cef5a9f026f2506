"""Chooses the node for each layer 2 VIP, and writes it into the Service's annotation `crier.dev/node`.

The speakers of all releases let that node announce the VIP if it can.  Nothing here does I/O.

    placement.py      `Placement`: what the controller calls; start here
    node_choice.py    a new VIP gets the node of its pods, or else the node with the fewest VIPs
    move_timing.py    when a VIP follows its pods, or leaves a cordoned node or a terminating pod
    failed_moves.py   when such a move is undone
    annotating.py     the writes of the annotations
    displaced.py      after a failover, the annotation follows the VIP, so that the VIP stays
    vip_index.py      the node of each Service, and the number of VIPs on each node
    endpoint_index.py the nodes of each Service's pods

Why the controller, and not the speakers?  Two speakers that count VIPs at the same time can both choose the
same node, or each other's.  One writer cannot.  While the API server is away, speakers keep the last
annotations.
"""
