"""Lets both ends of a TCP connection learn that it is over, when the node through which it entered is gone.

A subscriber, or a client that waits for a query's result, sends nothing, so it would never meet a reset.  A
prompt (`crier/net/prompts.py`) makes it send a packet.  But only the dead node knew its address and port.

So each speaker tells two *backups* which connections to VIPs its node serves.  When the node has been silent
for `--connection-wait`, the backups prompt these clients.  That decides nothing: connection persistence
treats a client's reply like any other packet.  A node that shuts down ends its connections itself.

    lists.py      the lists of connections, and the messages that carry them
    sharing.py    which backups get which lists
    backups.py    keeps the lists of other nodes, and says when to prompt whom
    closing.py    ends this node's own connections
    feature.py    runs these steps

The lists come from the BPF program's tables, and travel only if gossip is encrypted.

A new connection takes 6 bytes of gossip's TCP, or 18 with IPv6, so the cost does not grow with the cluster.
After a death, a backup prompts in eight rounds within 100 s.  For old kernels, it adds rounds by the number
of connections of the busiest client address (`schedule_rounds` in `prompts.py`).
"""
