"""Faults that operators of a cluster meet, made on the lab one after the other.

`tests/long/faults.py` runs them, and checks that `crier` names the cause and the remedy.
"""
