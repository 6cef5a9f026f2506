"""Plays the world outside the cluster, to which pods open connections.

network.py   a router on the LAN, and a host behind it
server.py    the program on that host, which tells each caller the source that it sees
calls.py     the flows of pods to such a server
"""
