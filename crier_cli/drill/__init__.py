"""`crier drill`: moves a test VIP between the cluster's nodes, and measures what this machine notices.

    command.py            the flags, the order of the work, and the cleanup
    plan.py               chooses the pool and the nodes
    service.py            creates and moves the test Service (`objects.py`) on the stage of `crier verify`
    recent_addresses.py   keeps a second drill off the first one's address
    backend.py            the server in the pods
    client.py             the process that probes; `observations.py` evaluates its probes
    loss.py               tells steady loss from outages
    steps.py              runs a move, the power-off and the return
    verdict.py            judges each step
    view.py, report.py    show the progress and the result; `frames.py` adds ARP and NDP

A former owner still serves, so a request that works says nothing about a move.  The Service therefore has
externalTrafficPolicy Local and a pod on each of the drill's nodes, which greets with its node's name.  That
is the *entry node* of a new connection, whatever the network plugin masquerades: connection persistence never
passes a SYN on, and the Service opts out of `--balance`.  After a power-off, the successor needs neither the
dead node's pod nor the API.
"""
