"""Decodes the API objects that Crier reads, and validates its configuration: MetalLB's custom resources.

Most modules cover one kind of object.  The `node_*` modules define what each speaker, Crier's pod on a node,
publishes about its node in a Lease.  `wire.py` has the common decoding.
"""
