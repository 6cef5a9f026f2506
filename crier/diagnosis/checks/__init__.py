"""The checks.  Each fault has one; `crier.diagnosis.diagnose` runs them for all verbs and the status page.

To add a check, write a function with the decorator `survey.check` in the module of its topic.  It yields a
`Finding` for each fault.  `kernel.forwarding` is a short example.

- The input is a `Survey`.  A check does no I/O.  A new fact about a node needs a field in the speaker's
  `/host` (`speaker/controlplane/pages/`) and in `HostDocument`, with a default for older speakers.
- Give the finding its `Grade`.  If only a symptom was observed, the remedy must change nothing.
- Name its subjects, or let `join` do that.  `crier why` shows only findings about the Service, its addresses
  and its nodes.  An error about a Service or an address decides the verdict.  With `explains`, the finding
  becomes the cause of such symptoms there.
- Add a new module to `diagnose.RULES`.
- Test it in `tests/crier/diagnosis/test_checks.py`: change the healthy `cluster()`, and call `examine`.
  Then add it to a table in `tests/crier_cli/why/test_all_checks.py`.
"""
