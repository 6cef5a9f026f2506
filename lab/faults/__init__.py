"""Faults that operators of a cluster meet, made on the lab one after the other.

`tests/e2e/long/faults.py` runs them, and checks that `crier` names the cause and the remedy.

`search.py` looks for false verdicts instead: `wiring.py` builds a topology that the nemesis has drawn, and
`verdicts.py` compares `crier why` with what clients and pods get.
"""
