"""The command `crier`, and code that the controller and the speaker share.

The folders are on three floors.  Each imports only from its own floor and from those below it:

- The *roof* is `cli`.  It stands above the controller and the speaker, and neither imports it.
- Between both are `diagnosis` and `inspect`.  The command and the two programs' pages use them.
- The *ground* is `election`, `kube`, `net` and `ops`.

`setup.cfg` has the order of all layers.
"""

__version__: str
"""Version of Crier (`crier.version`).  It is computed when it is needed, because most processes do not."""


def __getattr__(name: str) -> str:
    """Return `__version__`, which is no variable (PEP 562)."""
    if name == "__version__":
        from crier.version import version

        return version()
    raise AttributeError(f"module 'crier' has no attribute {name!r}")
