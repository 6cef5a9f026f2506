"""The self-checks: speakers send ARP requests for VIPs, and see who really replies.  Does no I/O.

Theory of operation
-------------------

Gossip shows that a speaker runs, but not that its ARP replies reach the clients: gossip may use another
network, and a switch may drop some frames.  So the speakers ask for each VIP about once a minute, as a client
would.  No reply, two replies, or a reply of the wrong host is reported if it happens twice in a row.

A missing reply does not show who is at fault: the owner, the node that asks, or the whole LAN.  So the
speakers compare their results by gossip, and each judges only its own node.  A node that finds itself at
fault says so in its gossip metadata, and other nodes take its VIPs on that LAN.  If the fault could be
elsewhere, no VIP moves.

A reply shows what the network believes, not who sent it.  A switch with ARP suppression that has missed a
move answers with the former owner's MAC address, and does not answer that node and its neighbors at all.  So
while replies name another host than the owner, missing replies for that VIP count against no node.

A worked case
-------------

node-1 owns 192.0.2.10, and node-2 owns 192.0.2.20.  node-1's Wi-Fi chip drops ARP for foreign addresses.

1. node-2 asks for 192.0.2.10 twice, gets no reply, and tells node-1.
2. That could be node-2's fault.  So node-1 lets node-3 ask, too, which reports the same.
3. It could still be the LAN's fault.  So node-1 asks for 192.0.2.20, and gets a reply.
4. So only node-1's own replies get lost.  It publishes that, and hands 192.0.2.10 over.

If node-1's switch port were in the wrong VLAN, step 3 would fail as well.  node-1 would then ask node-3
whether 192.0.2.20 replies there.  If it does, node-1 is *cut off*, and gives its VIP up, too.  If no node
gets any reply, not even for another node's own address, the switch isolates its ports, and nothing is wrong.

Where to read
-------------

    rounds.py         sends the requests in rounds; the data plane calls only this
    monitor.py        chooses the VIPs, and judges the replies (step 1)
    control.py        chooses the nodes' own addresses that show whether the switch isolates its ports
    own_node.py       exchanges the results with the peers, for two tests:
    lost_replies.py     do this node's replies get lost? (steps 2 to 4)
    cut_off.py          is this node cut off?
    stand_in.py       do the replies get lost that a peer sends for a node whose speaker is down?

In this package, "ARP request" includes the neighbor solicitation of IPv6.
"""
