"""Simulates a whole cluster in virtual time, and judges what its clients see in random stories of faults.

    site, stories    what a seed draws
    network          which frames pass, and which nodes are truly unreachable
    kubernetes       Nodes, pods and the controller
    control_plane    drives the real cores of the features
    connections      the clients
    world            connects all these with the real cores of gossip and data plane
    oracles          what must hold; `excuses` has the exceptions that the manual grants
    record           plays the controller's record of incidents, and compares it with the truth
    runner           runs one story; `shrinking` makes a failing one small

`python -m tests.speaker.cluster_simulation --help` says how to run many stories, or to trace one.
"""
