"""Finds the faults of a cluster, for the command `crier` and the controller's status page.  Does no I/O.

The input is the `ClusterState` that `crier.inspect` has read from the Kubernetes API and from the speakers,
Crier's pods on the nodes.  Start with these modules:

  finding.py    the result of every check: what is wrong, how sure that is, and the remedy
  health.py     decides whether one VIP (an address of a LoadBalancer Service) works
  checks/       one check for each kind of fault
  diagnose.py   runs all checks, and links effects to their causes
  overview.py   the summary that `crier status` and the status page show
"""
