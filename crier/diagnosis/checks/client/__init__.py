"""Explains why a test of `crier why` has failed that took a client's path to a Service, over the network.

`arp.py` is about the ARP or NDP requests of the user's machine.  `connections.py` is about the TCP
connections of that machine, and of other nodes.  `next_hop.py` is about that machine's route.  The
status page cannot run these tests, so the modules declare no `@check`.
"""
