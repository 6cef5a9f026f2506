"""Reads the flags and environment variables of Crier's controller and speaker, in MetalLB's syntax."""
