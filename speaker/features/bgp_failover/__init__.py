"""BGP failover by gossip (`crier.dev/gossip-failover`): routers without BFD drop a dead node at once.

Only a node can withdraw its own routes, so a router uses those of a dead node until the hold time ends.  But
the other speakers learn of the death by gossip.  They *outbid* the node: they announce their routes again
with a lower MED, and the stale routes lose (RFC 4271 §9.1.2.2).

`bidder.py` decides on the MED, `publisher.py` when gossip gets it, and `participants.py` whose routes count.

The router still waits for its hold time if the stale route has a higher local preference or a shorter AS
path, if only the link to the router has failed, or if less than half of the nodes are left.  Speakers that do
not know a dead node's MED send 0 for six minutes or the hold time, and cannot outbid a second node meanwhile.
"""
