"""`crier drain`: moves all Service addresses off a node before its maintenance.

`command.py` has the subcommand.  `steps.py` and `routes.py` move addresses and check each move, in layer 2
and in BGP; `crier undrain` and `crier rebalance` use them, too.
"""
