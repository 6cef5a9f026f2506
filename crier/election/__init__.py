"""Finds the nodes that may announce a Service, their order, and which of them should have a VIP (`owner`).

- Excluded nodes are those with the label `node.kubernetes.io/exclude-from-external-load-balancers`, with the
  condition `NetworkUnavailable`, or for which the DaemonSet creates no speaker.
- One node changes, and 10,000 VIPs get other candidates.  So the control plane makes no lists of candidates.
  It sends the nodes once for each group of VIPs with the same rules (`GroupedVips` in `ipc/messages.py`).
  The data plane makes the lists, a few at a time (`speaker/ipc/candidates.py`).
- A VIP stays in its subnet.  If it lies in the subnet of nodes' interfaces, only these nodes are candidates
  (`crier/election/subnets.py`).  Speakers publish the subnets that contain an address of a pool.
- The subnets of a node that is down still count, so their VIPs do not move to a network where no client finds
  them.  Those of a deleted node do not.
- The nodes can report different subnets.  Subnets on one interface are on one LAN. So if one node gets an
  address of another subnet, all nodes on its LAN stay candidates.  A subnet that only one node reports can be
  that of a VPN or of containers.  So a new VIP in it goes to this node, but a VIP that another node has stays
  there.
- A node that has lost its interface still reports the subnet, with `-` instead of the interface.  Otherwise
  the last node that works there would be the only one to report it.
- Unknown subnets exclude no node.  MetalLB's speakers publish none.
- A node that was cut off from most others starts its watches again when it reaches them.  On the old TCP
  connections, the API server's changes would arrive only after another pause as long as the interruption.
"""
