"""Makes this speaker a witness of incidents, which it reports in its Lease for the controller's record.

    journal.py        the incidents of the report
    silences.py       the silences of other nodes
    outage.py         whether an outage of this node was one of the network
    service_gaps.py   the times in which a Service had no announcement, or no ready pod on a living node
    sessions.py       this node's lost BGP sessions
    first_start.py    whether no speaker ran before this one
    feature.py        runs these steps, and writes the report

An ordinary day writes nothing.  A death costs each of at most `MAX_WITNESSES` speakers three writes: when it
has lasted, when it is over, and when the record has it.  All of this runs in the control plane, after the
data plane has moved the VIPs.  The formats are in `crier/kube/model/incidents.py`.
"""
