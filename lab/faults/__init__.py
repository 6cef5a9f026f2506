"""Tests that the command `crier` diagnoses real faults, by injecting them into a lab cluster.

`configuration.py`, `network.py`, `nodes.py` and `routes.py` list faults that operators meet.
`tests/e2e/long/faults.py` injects one after the other, and checks that `crier` names the cause and the
remedy.

`search.py` looks for false verdicts of `crier why` on random topologies instead: `wiring.py` builds a
topology, and `verdicts.py` compares the verdict with what clients and pods really get.
"""
