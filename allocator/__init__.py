"""The controller: gives LoadBalancer Services their addresses, and chooses a node for each address.

It runs as a Deployment.  `main.py` starts it, `term.py` runs it while it is the leader, and `controller.py`
is its main loop.  `features/` has its optional parts.  The speakers, one on each node, then announce the
addresses.
"""
