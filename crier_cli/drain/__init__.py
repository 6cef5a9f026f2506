"""`crier drain`.  `undrain` and `rebalance` move VIPs with the same `steps.py`."""
