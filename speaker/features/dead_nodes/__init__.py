"""Sends new flows for VIPs to the pods of living nodes, until Kubernetes notices that a node is dead.

kube-proxy goes on choosing a dead node's pods until the EndpointSlices change.  That takes most of a minute,
and does not happen at all without an API server.  Meanwhile each speaker does the DNAT itself, just before
kube-proxy would.  The speakers need not agree, and flows that have had a reply stay as they are.

    absences.py   which nodes are gone
    plan.py       the pods that replace theirs, for each port of a VIP
    rules.py      the nftables table for such a plan
    flows.py      deletes the conntrack entries of flows that wait for an avoided pod
    feature.py    runs these steps

A speaker does nothing if it has started after the node's death, or if it has lost the API server while its
kube-proxy has learned of a change.  It needs up to 20 s to notice that loss.  A node that only hangs or
reboots is avoided while at least half of a Service's ready pods remain.  Of `loadBalancerSourceRanges`, the
first 64 count, and above 50,000 ranges and pairs of a port and a pod, the largest Services are left out.
"""
