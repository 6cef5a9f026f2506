"""The controller's part of *dynamic pools*: IPAddressPools whose addresses come from the LAN.

The speakers report what they see on the LAN.  The controller decides, and publishes its decision in a Lease
(`crier/kube/model/dynamic_pools.py`).  Only then does the allocator use the addresses, like those of any
pool.  If they change, `allocator/addresses/renumber.py` moves each Service to its address's successor.

    feature.py         collects the reports after each pass of the controller, and writes the Lease
    prefixes.py        chooses the IPv6 prefix of a pool
    dhcp_leases.py     lists the DHCP leases that a speaker must hold, within the pools' limits
    conflict_limit.py  limits how many addresses are declined
"""
