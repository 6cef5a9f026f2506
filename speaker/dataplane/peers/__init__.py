"""Tracks the peers, which are the other speakers: by gossip, and by pings to their nodes.

A node whose speaker is down may still forward packets.  Such a node is *away*, and keeps its VIPs while a
peer stands in for its speaker with proxy ARP.  All speakers send it pings (`away_nodes`).  An away node
counts as failed if

- its kernel is silent for 0.1 s, or for longer than a hiccup if the takeover must wait (`takeover_wait`),
- `--stand-in-time` is over.  Each speaker counts from when it learned that the node is away,
- it leaves the cluster: it is cordoned, not ready, shutting down or deleted, or the DaemonSet creates no new
  pod for it, for example because of a taint (`controlplane/cluster/missing_speakers.py`),
- with `--balance`: another node dies.  Without its speaker, the away node would go on passing new connections
  to the dead one,
- it replies neither to pings nor to ARP on the LAN of the VIP, although other nodes reach each other there,
- or the stand-in's ARP replies do not arrive.  Some switches drop an ARP reply whose sender address differs
  from the frame's source.  Speakers regularly send ARP requests for each VIP (`self_check`), and two requests
  in a row without a reply show the fault.

While it shows the sign of a reboot (`reboots`), it keeps only the VIPs that no other node can serve.

A host on the LAN can forge the replies of a dead node.  That delays the failover until the node counts as
hung, Kubernetes reports it as not ready, or `--stand-in-time` is over.

A speaker that stops says so in its gossip metadata, and does not leave gossip.  If the metadata gets lost,
its peers detect that it is away, as after a crash.

A starting speaker learns of the away nodes from its peers, in the messages that name the owners of VIPs.

Start with `view.py`, which combines `gossip.py`, the members' `metadata.py` and `away_nodes.py`.  The view
moves VIPs.  All steps that cannot be undone wait for the conclusions of `absences.py` and `roll_call.py`.
"""
