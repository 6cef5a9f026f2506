"""Simulates the world outside the lab's cluster, for tests of the connections that pods open (egress).

network.py   a router on the LAN, and a host behind it
server.py    the program on that host, which tells each client the source address that it sees
calls.py     the flows of pods to such a server
"""
