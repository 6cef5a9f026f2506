"""Explains why one VIP does not work.  The check `answers` reports the results.

`health.judge_health` follows a client's packet, and stops at the first fault:

  stale_cache.py     the network has missed a move, and answers with another MAC address
  conflicts.py       another host has the address, too
  unannounced.py     no node may announce it, as without a ready pod (`endpoints.py`) or after
                     an invalid change of the configuration (`refused.py`)
  health.py          no node replies to ARP or NDP, the wrong one does, or no BGP peer has the route
  node_entries.py    the same question for a node's own address, which no speaker announces
  serving_nodes.py   the packets reach a node, but the node does not forward them to a pod

`all_vips.py` does that for each VIP.
"""
