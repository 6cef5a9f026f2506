"""`crier drain`: moves all Service addresses off a node before its maintenance.

`command.py` has the subcommand, and `node_drain.py` its course.  `steps.py` and `routes.py` move addresses
and check each move, in layer 2 and in BGP, and `safeguards.py` tests the new node; `crier undrain` and
`crier rebalance` use them, too.
"""
