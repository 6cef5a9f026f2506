"""Forwards the module names that earlier releases start to `crier_cli`."""
