"""The rows of `bench/scaling.py`.  Each module has a tuple `GROUPS`, whose types are in `workload.py`."""
