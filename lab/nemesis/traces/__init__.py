"""Shows that a pause or an outage of the LAN leaves no trace: afterwards, nothing has changed.

A *trial* is one fault on a cluster at rest, with a real kube-proxy, real pods and the shipped defaults.  A
*trace* is anything that a client or a server can tell from before.  Nobody dies, and faults do not overlap.

  faults.py    the faults, and those of a seed      services.py  the Services and their pods
  cluster.py   runs them                            traffic.py   is both ends of their flows
  trial.py     makes one fault, and returns everything that was recorded (records.py)
  oracle.py    finds the traces in the records      rules.py     decides which of them a fault may leave
  report.py    prints them                          incidents.py compares Crier's own record with the fault

The chaos test runs trials for each seed.  `tests/e2e/test_no_trace.py` and `bench/hiccups.py` run fixed ones.
"""
