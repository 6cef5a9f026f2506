"""`crier demo`: fails nodes of a lab cluster on this machine, and shows what a client notices.

`command_line.py` is the entry point, `run.py` the main flow, and `scenarios.py` injects the faults.
"""
