"""Keeps each connection on the node that serves it, and spreads new ones (`--balance`), in the kernel.

- Only packets that would cause a reset are passed on, without `--balance`.  A search that fails, or exceeds a
  limit, ends at the node that would get a first packet.  So the rules are safe as a default.
- Why a set beside conntrack?  No hook can both read conntrack and send a frame on, except with `dup`, which
  Talos lacks.  New rules fill the set from conntrack before they answer any question.
- The TTL is the signal between nodes: ask, no, take.  A client's packet needs a TTL above all signals to be
  passed on, and a node that is asked can only serve it or send it back.  So no frame circles, and a packet
  costs at most four frames for each node in the list.  Only frames for the node's own MAC address count,
  because a switch floods those for a dead node to all.
- No answer is needed.  The asking node remembers whom it asked last, and the right node keeps the packet.
  Later packets go there at once, still as questions, so a wrong memory corrects itself.
- Silent nodes come last.  They swallow the question, and the client retransmits until the node is back or
  dead.  A path is silent from gossip's suspicion or two lost tests until its next answer.  So a kernel keeps
  its connections without a speaker, too.  The time until it is dead begins with the next frame from the LAN,
  because a node that hears nothing may be the one that is cut off.
- A take-over waits for no write.  All nodes are in the list before, and in clusters of more than eight, each
  kernel knows the owner of each VIP. So the control plane writes the rules, and a commit that waits for
  kube-proxy delays no ARP answer.  Only a node with new rules waits, for a second at most, before it takes a
  VIP or announces a route.
- Spreading is another first guess: a hash of the flow in a table of shares (rendezvous hashing).  The owner
  remembers nothing unless the guess is wrong.  Each hash has a second node, so one deletion moves all shares
  of a silent node.  A new endpoint waits until kube-proxy confirms it on `healthCheckNodePort`.
- UDP has no first packet, so with `--balance` each new flow causes a search, under a limit of its own.
- While the owner's speaker is away, its kernel goes on with the last shares.  If another node fails
  meanwhile, the stand-in takes the VIP over, because its own kernel knows which nodes work.
- If another program deletes the rules (`nft flush ruleset`), the speaker writes them again within a second.
- Cost at 1,000 nodes: each speaker sends 20 tests a second, and as many SYNs with `--balance`.  A node that
  joins, fails or moves a VIP causes one or two commits on each other node.  At rest there is one in two
  minutes.  A million connections take 130 MB in the kernels that serve them, and nothing in the speakers.
"""
