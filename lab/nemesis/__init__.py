"""Hunts for harm to connections: causes random faults in a cluster of the lab, and checks what clients saw.

    network.py   draws a network from a seed          events.py    draws the events from the same seed
    stage.py     runs that cluster                    actions.py   causes the events
    clients.py   keeps flows open, opens new ones     tap.py       records their frames at the switch
    senders.py   lets pods open flows to the client, from the address of their Service
    hunt.py      runs one seed, and returns its history (history.py)
    checker.py   finds the broken promises in a history, with health.py and flows.py
    limits.py    the exceptions that docs/persistence-internals.md allows
    report.py    prints a violation
    topology.py  draws LANs, routes and firewalls, for the search for false verdicts in lab/faults

Drawing and checking are pure.  The same seed gives the same network and events, but real programs never have
the same timing twice.  So the checker reads only measured times.  `tests/e2e/long/nemesis.py` is the command.
"""
