"""Code that the controller, the speaker and the command share.

`setup.cfg` has the order of its layers.  `cli` only forwards released module names to `crier_cli`.
"""

__version__: str
"""Version of Crier (`crier.version`).  It is computed when it is needed, because most processes do not."""


def __getattr__(name: str) -> str:
    """Return `__version__`, which is no variable (PEP 562)."""
    if name == "__version__":
        from crier.version import version

        return version()
    raise AttributeError(f"module 'crier' has no attribute {name!r}")
