"""Code that Crier's three programs share: the controller, the speaker on each node, and the command.

`setup.cfg` says which subpackage may import which.  The command is in `crier_cli`.
"""

__version__: str
"""Version of Crier (`crier.version`).  It is computed when it is needed, because most processes do not."""


def __getattr__(name: str) -> str:
    """Return `__version__`, which is no variable (PEP 562)."""
    if name == "__version__":
        from crier.version import version

        return version()
    raise AttributeError(f"module 'crier' has no attribute {name!r}")
