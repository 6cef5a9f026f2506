"""A DHCP client (RFC 2131) that gets the IPv4 addresses of Services, for pools with the entry `0.0.0.0/32`.

The controller lists the leases that it wants, each with a made-up MAC address.  One speaker of the LAN
requests and renews them all, whichever node announces the addresses.  So a failover waits for no DHCP server.

    feature.py      decides whether this speaker is the client, and connects the other modules
    client.py       runs all leases on one interface, and limits the rate of messages
    lease.py        the state machine of one lease
    messages.py     encodes and decodes the frames
    transport.py    the packet socket
"""
