"""Finds the faults of a cluster, for the command `crier` and the controller's status page.  Does no I/O.

The input is the `ClusterState` that `crier.inspect` has read from the Kubernetes API and from the speakers.
The way from this evidence to words:

  observer.py   sorts the speakers' reports by VIP
  checks/       explains each fault, as a `Finding` (`finding.py`): what is wrong, how sure, and the remedy
  diagnose.py   runs all checks; `causes.py` links effects to their causes
  overview.py   makes the summary that `crier status` and the status page show
  scales.py     defines severity, grade, health and verdict, and how they follow from each other
"""
