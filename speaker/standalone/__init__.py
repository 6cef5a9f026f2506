"""The speaker without Kubernetes, `crier-speaker --vip`: moves a VIP between a few machines, like keepalived.

Its main use is the address of the Kubernetes API server.  Start with `main.py`.

- Each machine runs a health check of the service.  While the check succeeds, the machine is a candidate, and
  gossips a rank for the VIP.  The lowest rank wins.  A machine whose check begins to succeed takes the
  highest rank.  So it never preempts the owner, even if its service crashes again and again (`election.py`).
- If all checks fail, the machine whose check failed last keeps the VIP.  A failing machine gossips a rank
  behind all healthy machines, so this needs no further messages.
- A machine that reaches no majority responds for no VIP.  The data plane enforces this itself, because it
  must decide at the moment when it loses its peers.
- A speaker that stops loses its VIPs, unlike in a cluster, because nothing runs the check any more.
- The kernel must accept packets for the VIP, which kube-proxy arranges for Services.  The owner puts the
  address on `lo` with a lifetime of 3 s, and extends it every second.  So the kernel itself removes it after
  a crash or a hang, and no second process must watch the speaker (`kernel.py`).
- The address is not on the LAN interface, where the kernel would reply to ARP requests after the speaker has
  failed.  With `arp_ignore=3` and `arp_announce=2` on each interface, its ARP messages never contain a VIP.
- One interface announces each VIP: that of its subnet (`interfaces.py`).
- The address is not on `lo` of every machine, because local programs would always reach their own API server.
  `kubeadm join` would fail, because the joining machine has no API server yet.
- Connections are reset when the VIP leaves a machine that still works.  Otherwise their clients would wait
  for a timeout.
- Running requests finish if only the speaker stops.  After the new owner's gratuitous ARP, clients send all
  packets to the new owner, whose kernel would reset connections that it does not know.  So for 2 s it
  forwards these packets to the old owner (`old_connections.py`).

If the machine also runs a speaker for Services, that one counts an address with a limited lifetime on `lo` as
an address of the node.  So no Service gets the VIP.
"""
