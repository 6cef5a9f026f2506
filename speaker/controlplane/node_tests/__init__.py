"""Tests whether a node serves a VIP, for planned moves, serving tests, `crier why`, `drain` and `rebalance`.

Each of these has its own trigger and tolerance.  No handshake is completed, so no pod's program sees a test.

    ports.py    which ports get SYNs, and how many
    syns.py     sends the SYNs to the nodes' MAC addresses, and counts the replies
    compare.py  whether one node does worse than another
"""
