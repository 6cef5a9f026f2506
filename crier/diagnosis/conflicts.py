"""X."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from crier.diagnosis.finding import Finding, Symptom
from crier.diagnosis.observations import Observations
from crier.diagnosis.verdict import Verdict, unhealthy
from crier.kube.model.node_addresses import NodeAddress
from crier.ops.remedies import Remedy, edit, shell

DUPLICATES: Final = "duplicates"


def find_conflict(seen: Observations) -> Verdict | None:
    if seen.holder:
        text = f"it is also an address of {seen.holder}"
        remedy = free_address(seen.address, seen.holder, seen.namespace)
        return unhealthy("conflict", Finding("error", text, remedy, grade="seen", check=DUPLICATES))
    for node, report in seen.reports.items():
        if report.claimed_by and not seen.is_proxy(report.claimed_by):
            cause = other_host(
                report.claimed_by, seen.address, seen.routers, seen.nodes_without_speaker, seen.namespace
            )
            return unhealthy("conflict", cause, f"{cause.about} uses it, too, as {node} reports")
    return None


def other_host(
    mac: str, address: str, routers: Mapping[str, str], nodes: Mapping[str, str], namespace: str
) -> Finding:
    """Return the finding for a host without a speaker that answers for a VIP.  The mappings are by MAC."""
    about, text = f"host {mac}", "it uses addresses of Services"
    remedy = Remedy(
        "find it in the MAC table of the switch and change its address, or remove the address from the pool; "
        "if it is a router, turn off proxy ARP; if it is another load balancer or cluster, give it other "
        "addresses"
    )
    if node := nodes.get(mac):
        about, text = f"node {node} ({mac})", "it has no speaker, but answers for addresses of Services"
        remedy = Remedy(
            "if kube-proxy runs in IPVS mode, set ipvs.strictARP: true in its ConfigMap and restart it; "
            f"otherwise remove the address from the pool, or from the interface of {node} that has it"
        )
    elif address in routers.values():
        about, text = f"router {address} ({mac})", "a Service has the address of this gateway"
        remedy = Remedy("remove it from the pool", edit("ipaddresspools", namespace))
    elif router := routers.get(mac):
        about, text = f"router {router} ({mac})", "it answers for addresses of Services"
        remedy = Remedy(
            "if the router uses them itself, remove them from the pool; otherwise turn off proxy ARP on its "
            "interface to the nodes (Linux: net.ipv4.conf.INTERFACE.proxy_arp=0; Cisco: no ip proxy-arp)"
        )
    return Finding(
        "error", text, remedy, grade="seen", about=about, check=DUPLICATES, symptom=Symptom.OTHER_HOST
    )


def free_address(address: str, holder: NodeAddress, namespace: str) -> Remedy:
    """Return the remedy for an address that a pool and a node have."""
    if holder.is_main or not holder.interface:
        return Remedy("remove it from the pool", edit("ipaddresspools", namespace))
    words = f"remove it from the pool or, if {holder.node} does not need it, on {holder.node}"
    return Remedy(words, shell("ip", "address", "del", address, "dev", holder.interface))
