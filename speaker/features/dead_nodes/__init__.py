"""Sends new flows for VIPs to the pods of living nodes, until Kubernetes notices that a node is dead.

kube-proxy goes on choosing a dead node's pods until the EndpointSlices change.  That takes most of a minute,
and does not happen at all without an API server.  Meanwhile each speaker does the DNAT itself, just before
kube-proxy would.  The speakers need not agree, and flows that have had a reply stay as they are.

    absences.py   which nodes are gone
    plan.py       the pods that replace theirs, for each port of a VIP
    rules.py      the nftables table for such a plan
    flows.py      deletes the conntrack entries of flows that wait for an avoided pod
    feature.py    runs these steps
"""
