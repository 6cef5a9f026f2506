"""The command `crier`.

Each subcommand is a module, or a folder with a `command.py` and its helpers.  `common/` has what they share.
"""
