"""The names by which every version of `crier verify` starts its pods, whichever image they run."""
