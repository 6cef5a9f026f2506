"""Decodes, encodes and validates the API objects that Crier uses, including MetalLB's custom resources.

It does no I/O and decides nothing: what follows from the objects is in `crier/policy/`.

Most modules cover one kind of object.  The `node_*` modules define what each speaker publishes about its node
in a Lease.  `wire.py` has the common decoding.
"""
