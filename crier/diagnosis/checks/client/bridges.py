"""Names a node's Linux bridge as a possible cause of connections that fail over the LAN.

With `bridge-nf-call-iptables`, kube-proxy's rules translate a packet while it is still inside the bridge that
has the node's address.  If its pod is on another node, and is reached without a tunnel, the packet is lost.
Many clusters with bridges work, so this is no check of its own.
"""

from __future__ import annotations

from dataclasses import replace

from crier.diagnosis.checks.return_path import find_attached_interfaces
from crier.diagnosis.finding import Finding, Symptom
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.inspect.cluster import ClusterState


def suspect_bridge(step: Finding, cluster: ClusterState, vip: VipLine) -> Finding:
    """Add the cause to a failed test of this VIP that has lost packets, if no check explains it."""
    is_lossy = step.check == StepName.CLIENT and step.symptom & Symptom.PORT_FAILS and not step.cause
    if not is_lossy or vip.address not in (step.scope or [vip.address]):
        return step
    sysctl = f"net.bridge.bridge-nf-call-{'ip6tables' if ':' in vip.address else 'iptables'}"
    for node in step.subject_names("Node"):
        if (host := cluster.host_reports.get(node)) is None or not host.kernel.get(sysctl):
            continue
        on_lan = find_attached_interfaces(host.routes, [vip.address]).union(vip.interfaces)
        if bridges := on_lan.intersection(host.bridges):
            cause = (
                f"{node} gets the packets on the bridge {min(bridges)}, which with {sysctl}=1 loses those "
                "for pods on other nodes, unless they pass a tunnel (0 ends that, but the pods' own bridge "
                "may need 1)"
            )
            return replace(step, causes=tuple(dict.fromkeys((cause, *step.causes))))
    return step
