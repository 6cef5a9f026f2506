"""Only for a rolling update from bb3150c, whose `crier verify` starts its pods by these module names."""
