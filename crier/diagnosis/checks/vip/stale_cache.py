"""Explains ARP or NDP replies that the network sends in place of a VIP's owner.

A reply shows what the network believes, not who sent it.  A second host with the VIP would reply *besides*
the owner.  If another MAC address arrives *instead* of the owner's, a switch answers from its cache, as EVPN
leaves do.  This needs no history, so it holds after the former owner has died or the speakers have restarted.
"""

from __future__ import annotations

from typing import Final

from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.diagnosis.observations import Observations
from crier.diagnosis.vip_health import VipHealth
from crier.ops.remedies import Remedy

STALE_CACHE: Final = "a switch or router has missed the last move (a stale ARP or NDP cache)"


def find_stale_cache(observed: Observations) -> VipHealth | None:
    """Return the health if the self-checks get another host's MAC address instead of the owner's."""
    if len(observed.responders) != 1 or observed.node_with_address:
        return None
    (responder,) = observed.responders
    owner = observed.reports[responder].stand_in_for or responder
    # A speaker reports an unknown MAC address at once, in `claimed_by`, and an anomaly only the second time.
    testers = observed.nodes_with_anomaly
    reports = [
        each
        for node, each in observed.reports.items()
        if node in testers or each.claimed_by in each.answered_by
    ]
    if any(report.owner != owner for report in reports):
        return None  # the speakers themselves disagree
    named_hosts = {host for report in reports for host in report.answered_by}
    # A speaker without gossip reports the owner by its MAC address.
    owner_macs = [each.mac for each in observed.hosts[owner].interfaces] if owner in observed.hosts else []
    possible_former_owners = named_hosts - {owner, *owner_macs, *observed.routers, *observed.arp_proxies}
    misses_owner = any(owner not in report.answered_by and len(report.answered_by) <= 1 for report in reports)
    if not (possible_former_owners and misses_owner):
        return None
    cause = explain_stale_cache(owner, min(possible_former_owners))
    return VipHealth("anomaly", cause.text, cause, has_stale_cache=True)


def explain_stale_cache(owner: str, host: str) -> Finding:
    """Return the finding for a cache that has `host`, which is a node's name or else a MAC address."""
    is_node = ":" not in host
    words = (
        f"clear the address from the ARP or neighbor table of the switch that {host} is connected to (Linux: "
        "ip neigh flush to ADDRESS); for future moves, turn off ARP and ND suppression in this VLAN on all "
        "switches (Linux: bridge link set dev VXLAN neigh_suppress off)"
    )
    return Finding(
        "error",
        f"a switch or router has missed the move to {owner}: "
        f"it answers with the MAC address {f'of {host}' if is_node else host}",
        Remedy(words if is_node else f"{words}; if {host} was never a node, give that host another address"),
        grade="seen",
        symptom=Symptom.SECOND_RESPONDER,  # two nodes with the same MAC address look the same
        suspects=make_subjects("Node", host) if is_node else (),
    )
