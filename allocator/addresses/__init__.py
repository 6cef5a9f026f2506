"""Chooses the addresses of Services from the pools.

- `allocator/addresses/table.py` has the table of allocated addresses.  It is built from the Services'
  statuses at the start.  From then on the table counts, because other load balancers write into the statuses,
  too.
- If another load balancer replaces the addresses in a status, the next write keeps those of both
  (`allocator/writes/overwrites.py`), and speakers go on with Crier's
  (`controlplane/cluster/overwritten_statuses.py`).
- If Services can no longer share an address, the one that has changed loses it.
- An address gets a new Service only after its removal from the old Service's status has been written.
- A Service keeps its address for a while if the pool disappears, and has priority if it comes back
  (`allocator/addresses/former.py`).
- If another host replies to the ARP probe for an address that the controller has chosen, the Service gets the
  next address (`allocator/addresses/trials.py`).
"""
