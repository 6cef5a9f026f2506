"""Runs `crier_cli.verify.client` under its released name."""

from crier_cli.verify.client import main

if __name__ == "__main__":
    main()
