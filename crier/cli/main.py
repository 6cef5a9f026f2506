"""Keeps `python -m crier.cli.main`, and the launchers that earlier releases installed, working."""

import sys

from crier_cli.main import main, verbs

__all__ = ["main", "verbs"]

if __name__ == "__main__":
    sys.exit(main())
