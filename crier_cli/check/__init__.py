"""`crier check`: validates manifests.  `preflight/` is `crier check --cluster`."""
