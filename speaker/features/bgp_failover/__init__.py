"""BGP failover by gossip (`crier.dev/gossip-failover`): routers without BFD drop a dead node at once.

Only a node can withdraw its own routes, so a router uses those of a dead node until the hold time ends.  But
the other speakers learn of the death by gossip.  They *outbid* the node: they announce their routes again
with a lower MED, and the stale routes lose (RFC 4271 §9.1.2.2).

`bidder.py` decides on the MED, `publisher.py` when gossip gets it, and `participants.py` whose routes count.
"""
