"""Knows the other speakers and their nodes: by gossip, and by queries to their kernels.

All speakers ask the kernel of a node whose speaker is away (`away_nodes`).  The node has failed if

- its kernel is silent for 0.1 s,
- the stand-in time is over.  Each speaker counts it from when it learned that the other one is away, so a
  second stand-in does not start it again, unless its own speaker is newer,
- it leaves the cluster: it is cordoned, not ready, shutting down or deleted, or the DaemonSet creates no new
  pod for it, for example because of a taint (`controlplane/cluster/missing_speakers.py`),
- with `--balance`: another node dies, because only a speaker can take that one out of the shares,
- it answers only in gossip's network, although other nodes hear each other on the LAN of the VIP,
- or the stand-in's answers do not arrive.  Some switches drop ARP replies whose sender is not the one that
  sends the frame.  Speakers ask the LAN regularly which host answers for each VIP (`self_check`), and two
  queries in a row without an answer show it.

A host on the LAN can forge the answers of a dead node's kernel.  That delays the take-over until Kubernetes
reports the node as not ready, or the stand-in time is over.

A speaker that stops says so in its gossip metadata, and does not leave gossip.  If the metadata gets lost,
the others find out that it is away, as after a crash.

A speaker learns of nodes that were away before its start together with the records.  The metadata names none,
because each change of it goes to all members.
"""
