"""Reads the flags and environment variables of Crier's controller and speaker, with the syntax of
MetalLB's.
"""
