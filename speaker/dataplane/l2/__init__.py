"""The ARP and NDP responder: replies to requests for VIPs, and sends gratuitous ARP after a failover.

In this package, "gratuitous ARP" includes the unsolicited neighbor advertisement of IPv6.

    driver.py       reads and sends the frames, on the packet sockets of `sockets.py`
    responder.py    decides for which VIPs each interface responds
    respond.py      decides how to react to one frame
    gratuitous.py   schedules gratuitous ARP
    budget.py       limits all ARP and NDP frames that the speaker starts
    links.py        tracks the interfaces; `topology.py` says which lead to a LAN, `carrier.py` which work
    subnets.py      chooses the interfaces for a VIP by its subnet
"""
