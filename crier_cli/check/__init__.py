"""`crier check`: finds mistakes in manifests before they are applied, without a cluster.

`preflight/` is `crier check --cluster`, which predicts what a migration from MetalLB to Crier would change.
"""
