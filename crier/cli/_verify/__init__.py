"""Forwards to `crier_cli.verify`."""
