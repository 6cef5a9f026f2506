"""Runs `crier_cli.verify.backend` under its released name."""

from crier_cli.verify.backend import main

if __name__ == "__main__":
    main()
