"""Moves a layer 2 VIP off a node that lives, but does not serve it, or has missed the order to give it up.

    clients.py  notices that this node's clients fail, and decides when to ask for a test
    cases.py    which speakers test a VIP on a node, and with which other nodes they compare
    tester.py   when to send test SYNs, and which verdict follows
    trial.py    whether one node is clearly worse than another
    damping.py  how often, and to which nodes, failed tests may move a VIP
    orders.py   tells an owner that has lost the API server of a cordon, a drain or the end of its pod

The tests are an option (`--serving-tests`), and the orders are not.
The results are verdicts (`speaker/ipc/verdicts.py`), which the data planes of all speakers obey.
"""
