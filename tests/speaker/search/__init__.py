"""Searches all cases of a few speakers and one VIP.  `tests/README.md` says what that covers.

`process` runs the product's `Ownership`.  `cluster` lists what can happen next, `promises` judges a state,
and `explorer` visits all states.
"""
