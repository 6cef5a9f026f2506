"""Decides which pods of this node send from the address of their Service (`--egress`), and from which ports.

driver.py        reads the API and writes the kernel; `lease.py` writes the Lease.  The others do no I/O
planner.py       puts the next five together
sources.py       finds the Services that ask for egress; `pods.py` finds their pods
ports.py         gets this node its blocks of source ports; `claims.py` has those of all nodes
translation.py   plans the SNAT; `rules.py` makes an nftables table of it
flows.py         scans conntrack, and deletes entries
steering.py      plans the maps with which the BPF program passes answers on
problems.py      says what cannot work; `report.py` makes the status and the metrics

A speaker without `--egress` imports only `lease.py`.
"""
