"""Takes a dead node's pods out of their Services on this node, until Kubernetes notices the death.

kube-proxy and ingress controllers go on choosing such pods until the EndpointSlices change.  That takes most
of a minute, and does not happen at all without an API server.  Meanwhile each speaker does the DNAT itself,
just before kube-proxy would.  That is the *detour*.  The speakers need not agree.
`crier/policy/authorities.py` says when open flows end.

    timeline.py        which nodes are gone, and what happens to their pods when
    port_pods.py       sorts the pods of each port of a Service: those to use, and those of gone nodes
    plan.py            the detours of VIPs and ClusterIPs, and those for the connections of proxies
    redirects.py       the pod that replaces a dead one for a proxy
    rules.py           the nftables table for a plan
    flows.py           moves and ends the flows that conntrack already knows
    rounds.py          when `flows.py` runs, and which servers still await a reset
    probes.py          asks silent nodes and their pods for a packet
    kernel.py          writes the table, and runs `flows.py` after a change
    kube_proxy_view.py compares what kube-proxy and this speaker know
    status.py          which part of a plan is written, and which is reported
    feature.py         runs these steps

A speaker does nothing about a node that died before its start, or that has no speaker.  Of
`loadBalancerSourceRanges`, the first 64 count.  Above 50,000 ranges and pairs of a port and a pod, the
largest Services are left out, beginning with those without a VIP.

At 1,000 nodes, a hiccup costs the API one Event, and the network about 5,000 SYNs a second.  Each speaker
makes one plan, writes the rules for the node's Services, and lets the kernel search conntrack for young
entries.  For 110 pods among 2,000 Services, plan and rules take about 20 ms of CPU time.  Only a death reads
all of conntrack.
"""
