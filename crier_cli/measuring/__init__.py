"""Draws what a client notices of a failover, for `crier drill` and `crier demo`.  No I/O.

`picture.py` draws the live view, and `timeline.py` the picture of a report.
"""
