"""The speaker without Kubernetes: `crier-speaker --vip`.

- Candidates.  Each machine runs the check of the service.  While it succeeds, the machine sends its rank for
  the VIP with its gossip metadata.  A machine whose check begins to succeed takes the highest rank.  So it
  never takes a VIP away from another machine, even if its service crashes again and again
  (`standalone/election.py`).
- If all checks fail, the machine whose check failed last keeps the VIP. The machines do not agree on this
  with messages, because all checks can fail at the same moment.  Instead, a failing machine sends a rank
  behind all others.
- Majority.  A machine that reaches no majority answers for no VIP. The data plane itself enforces this,
  because it decides at the moment in which it loses the others.
- A speaker that ends loses its VIPs, unlike in a cluster, because nothing runs the check any more.
- The kernel must accept the VIP, which kube-proxy does for Services.  The owner puts the address on `lo` with
  a lifetime of 3 s and extends it every second.  So the kernel itself removes it after a crash or a hang, and
  no second process must watch the speaker (`standalone/kernel.py`).
- Why `lo`?  On the LAN interface, the kernel would answer ARP after the speaker has failed.  With
  `arp_ignore=1` and `arp_announce=2`, its ARP messages never contain addresses of `lo`.
- Why not on `lo` of every machine?  Programs of a machine would always reach their own API server.  Without
  one, `kubeadm join` would fail.
- Connections are reset when the VIP leaves a machine that still works.  Otherwise their clients would wait
  for a timeout.
- Running requests finish if only the speaker stops.  After the new owner's announcement, clients send all
  packets to it, and its kernel would reset connections that it does not know.  So for 2 s it forwards these
  packets to the old owner (`standalone/old_connections.py`).

The speaker counts an address with a limited lifetime on `lo` as an address of the node.  So the DaemonSet
gives it to no Service.
"""
