"""The test client on the lab's LAN, which measures the outages that users of a Service would see.

Two programs run in the client's network namespace: `queries.py` sends probes, and `connections.py` keeps TCP
connections open.  Tests and the demo control both through `prober.py`.
"""
