"""Holds the explanation of every fault of a cluster: what is wrong, how sure that is, and what to do.

  TOPIC.py     functions with `@check`, which `diagnose.py` runs for `crier status`, `doctor` and `why`, and
               for the status page; `kernel.forwarding` is a short one
  survey.py    defines `@check`, and the input of these functions
  vip/         why one address of a Service does not work, by the reports of the speakers
  client/      why a test connection of `crier why` has failed
  service.py   the faults that only `crier why` looks for

The subcommands select, sort and print these findings.  CONTRIBUTING.md has the recipe for a new one.
"""
