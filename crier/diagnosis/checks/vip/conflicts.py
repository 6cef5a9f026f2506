"""Explains address conflicts: a node or another host on the LAN also uses a VIP.

The speakers report the MAC address of a host that sends ARP or NDP messages for a VIP.  This module finds out
which kind of host that is, and words the remedy.

`health.py` calls `find_conflict` for each VIP, with what the speakers have `observed` about it.  Its result,
a `VipHealth`, is a state such as `conflict`, with the `Finding` that explains it and an optional short note.
The grade `seen` says that a finding's cause was observed, and `about` is its printed heading.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from crier.diagnosis.finding import Finding, Symptom
from crier.diagnosis.observations import Observations
from crier.diagnosis.vip_health import VipHealth, unhealthy
from crier.ops.remedies import Remedy, kubectl_edit_command, node_remedy
from crier.policy.node_addresses import STOP_COPYING, NodeAddress

DUPLICATES_CHECK: Final = "duplicates"
"""The name under which `crier doctor` lists address conflicts."""


def find_conflict(observed: Observations) -> VipHealth | None:
    """Return the health if a node or another host also uses the VIP; else None."""
    if observed.node_with_address:
        text = f"it is also an address of {observed.node_with_address}"
        remedy = advise_freeing_address(observed.address, observed.node_with_address, observed.namespace)
        if remedy.node:  # a program that copies the addresses of Services would add it again
            remedy = remedy._replace(words=f"stop a program that adds it ({STOP_COPYING}), or {remedy.words}")
        return unhealthy("conflict", Finding("error", text, remedy, grade="seen", check=DUPLICATES_CHECK))
    for node, report in observed.reports.items():
        # `claimed_by` is the MAC address of the other host.  A router that does local proxy ARP, as in a
        # private VLAN, forwards the packets, and so is no conflict.
        if report.claimed_by and not observed.is_proxy_arp_router(report.claimed_by):
            cause = explain_other_host(
                report.claimed_by,
                observed.address,
                observed.routers,
                observed.nodes_without_speaker,
                observed.namespace,
            )
            return unhealthy("conflict", cause, f"{cause.about} uses it, too, as {node} reports")
    return None


def explain_other_host(
    mac: str,
    address: str,
    routers: Mapping[str, str],
    nodes_without_speaker: Mapping[str, str],
    namespace: str,
) -> Finding:
    """Return the finding for a host without a speaker that sends ARP or NDP replies for a VIP.

    `routers` has the addresses of the nodes' gateways, and `nodes_without_speaker` node names, both by MAC
    address.
    """
    about, text = f"host {mac}", "it uses addresses of Services"
    remedy = Remedy(
        "find it in the MAC table of the switch and change its address, or remove the address from the pool; "
        "if it is a router, turn off proxy ARP; if it is another load balancer or cluster, give it other "
        f"addresses; if it copies those of Services, stop that ({STOP_COPYING})"
    )
    if node := nodes_without_speaker.get(mac):
        about, text = f"node {node} ({mac})", "it has no speaker, but answers for addresses of Services"
        remedy = Remedy(
            "if kube-proxy runs in IPVS mode, set ipvs.strictARP: true in its ConfigMap and restart it; "
            f"if a program there copies them, stop that ({STOP_COPYING}); "
            f"otherwise remove the address from the pool, or from the interface of {node} that has it"
        )
    elif address in routers.values():
        about, text = f"router {address} ({mac})", "a Service has the address of this gateway"
        remedy = Remedy("remove it from the pool", kubectl_edit_command("ipaddresspools", namespace))
    elif router := routers.get(mac):
        about, text = f"router {router} ({mac})", "it answers for addresses of Services"
        remedy = Remedy(
            "if the router uses them itself, remove them from the pool; otherwise turn off proxy ARP on its "
            "interface to the nodes (Linux: net.ipv4.conf.INTERFACE.proxy_arp=0; Cisco: no ip proxy-arp)"
        )
    return Finding(
        "error",
        text,
        remedy,
        grade="seen",
        about=about,
        check=DUPLICATES_CHECK,
        symptom=Symptom.ADDRESS_CONFLICT,
    )


def advise_freeing_address(address: str, node_address: NodeAddress, namespace: str) -> Remedy:
    """Return the remedy for an address that is in a pool and on an interface of a node."""
    # The node needs the address that its kubelet reports (`is_from_kubelet`), and without an interface there
    # is no command to remove the address.
    if node_address.is_from_kubelet or not node_address.interface:
        return Remedy("remove it from the pool", kubectl_edit_command("ipaddresspools", namespace))
    words = f"remove it from the pool or, if {node_address.node} does not need it, from there"
    return node_remedy(
        words, node_address.node, "ip", "address", "del", address, "dev", node_address.interface
    )
