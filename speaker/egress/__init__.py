"""Gives the connections that pods open the address of their Service (`--egress`), with the kernel's NAT.

docs/egress.md explains the method.  This folder has the code that handles the kernel:

    rules.py        says which sets and chains the nftables table has; `expressions.py` encodes their parts
    table.py        writes the differences of such a table into the kernel
    flows.py        counts and ends the translated flows, in conntrack

`speaker/controlplane/egress` decides what they contain.  `connections/bpf/senders.h` passes the answers on.
"""
