"""The checks for a cluster's faults.  `crier.diagnosis.diagnose` runs them for `crier` and the status page.

To add a check, write a function with the decorator `survey.check` in the module of its topic.  It yields a
`Finding` for each fault.  `kernel.forwarding` is a short example.

- The input is a `Survey`, the state of the cluster.  A check does no I/O.  A new fact about a node needs a
  field in `HostDocument`, the `/host` document of the node's speaker, with a default for older speakers.
- Give the finding its `Grade`, which says how sure the cause is.  If only a symptom was observed, the remedy
  must change nothing.
- Name the finding's subjects, or let `merge_findings` do that.  `crier why` shows only findings about the
  Service, its addresses and its nodes.  An error about a Service or an address decides the verdict.  With
  `explains`, the finding becomes the cause of these symptoms at its subjects.
- Add a new module to `diagnose.ALL_CHECKS`.
- Test the check in `tests/crier/diagnosis/test_checks.py`: change the healthy `cluster()`, and call
  `examine`.  Then add it to a table in `tests/crier_cli/why/test_all_checks.py`.
"""
