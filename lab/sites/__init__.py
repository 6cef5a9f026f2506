"""Ordinary sites from a seed, with MetalLB as the oracle: each client that MetalLB serves, Crier must serve.

    site.py      the description of a site: networks, interfaces, Services and clients
    draw.py      draws a site and its everyday events
    network.py   a model of the network, and of MetalLB
    wiring.py    builds the nodes' interfaces in the lab
    play.py      plays a site with one product, and notes which clients are served
    judge.py     compares both products; it also has the documented exceptions

`python -m lab.sites 0 20` plays the seeds 0 to 19.  `tests/sites` also plays them on the pure cores.
"""
