"""Makes this speaker a witness of incidents, which it reports in its Lease for the controller's record.

    journal.py        the incidents of the report, with repeated short ones folded into one
    silences.py       the silences of other nodes, and the outages of this node's own network
    service_gaps.py   the times in which a Service had no announcement, or no ready pod on a living node
    sessions.py       this node's lost BGP sessions
    first_start.py    whether no speaker ran before this one
    feature.py        runs these steps, and writes the report

An ordinary day writes nothing.  A death costs each of at most `MAX_WITNESSES` speakers about three writes.
All of this runs in the control plane, after the data plane has moved the VIPs.  The formats are in
`crier/kube/model/incidents.py`.
"""
