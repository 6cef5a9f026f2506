"""Allocates the addresses of LoadBalancer Services from the IPAddressPools.  Start at `reconcile.py`.

Which addresses may be used at all is decided in `crier/policy/`.

    reconcile.py        `Allocator`: runs one pass over the changed Services, in three stages
    existing.py         stage 1: which Services keep their addresses
    allocate.py         stage 2: gives new addresses; `choose.py` picks them
    refusal.py          whether a Service may have an address, as a code; `explain/` writes the text
    status_write.py     stage 3: what to write into each Service
    review.py           the result of these stages for one Service
    state.py            what the stages remember from pass to pass
    request.py          what a Service requests; `external.py` adds spec.externalIPs
    pending.py          the Services that wait for an address, and why; `queues.py` has their order
    table.py            which Service has which address; `assignment.py` has its entries
    sharing.py          which Services may share an address
    address_range.py    finds the lowest free address of a pool
    avoided.py          addresses that other hosts use; `node_addresses.py` finds those of nodes
    former.py           reserves an address for the Service that lost it; `former_lease.py` stores that
    reservations.py     the states of a reservation, and the index of all reservations
    restore.py          gives a Service from a backup the addresses of its restored status
    dhcp.py             finds a Service's lease in a pool that gets its addresses by DHCP
    renumber.py         moves an address along when the LAN changes the addresses of its pool
    trials.py           replaces a new address if another host replies to its ARP probe

The table is built from the Services' statuses when the controller starts.  From then on the table is the
source of truth, because other load balancers write into the statuses, too (`allocator/writes/overwrites.py`).
"""
