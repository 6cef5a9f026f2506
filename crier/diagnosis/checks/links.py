"""Checks the nodes' links with the tests between speakers: lost packets, and equal MAC addresses."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address, ip_network
from operator import attrgetter
from typing import Final

from crier.diagnosis.finding import Finding, Symptom, named
from crier.diagnosis.survey import Survey, check
from crier.inspect.speaker_documents import HostDocument, PortCheck
from crier.ops.remedies import Remedy, shell
from crier.ops.text import some

MIN_LOST: Final = 2
"""Number of pings that one node must lose on the way to another.  Every network loses single packets."""


@check("loss", "no packets get lost between the nodes", "hosts")
def loss(survey: Survey) -> Iterator[Finding]:
    """Name a node if packets get lost between it and all others, but not among these; else the pairs."""
    clones = find_clones(survey)
    worst: dict[frozenset[str], PortCheck] = {}  # of both directions, because some answers are sent twice
    pairs_of: dict[str, set[frozenset[str]]] = {}
    for node, host in survey.hosts.items():
        for port in host.gossip:
            pair = frozenset((node, port.name))
            if port.pings > 0 and clones.isdisjoint(pair):
                worst[pair] = max(worst.get(pair, port), port, key=attrgetter("lost_pings"))
                for name in pair:
                    pairs_of.setdefault(name, set()).add(pair)
    lossy = {pair for pair, port in worst.items() if port.lost_pings >= MIN_LOST}
    losing = {node for node, pairs in pairs_of.items() if all(worst[pair].lost_pings for pair in pairs)}

    def report(text: str, pairs: set[frozenset[str]], nodes: list[str]) -> Finding:
        gone, total = sum(worst[p].lost_pings for p in pairs), sum(worst[p].pings for p in pairs)
        words = f"look for errors of cable, switch port and interface, and for drops; on {some(nodes)}"
        return Finding(
            "warning", f"{gone / total:.0%} of the packets between {text} get lost",
            Remedy(words, shell("ip", "-s", "link")), named("Node", *nodes),
            evidence=f"{gone} of {total} pings got no answer", explains=Symptom.CLIENTS,
        )  # fmt: skip

    rest = set(lossy)
    for node in sorted(losing):
        if lossy & pairs_of[node] and sum(not pair <= losing for pair in pairs_of[node]) > 1:
            yield report(f"{node} and the other nodes", pairs_of[node], [node])
            rest -= pairs_of[node]
    if rest:
        nodes = sorted({node for pair in rest for node in pair})
        yield report(" and ".join(nodes) if len(nodes) == 2 else f"the nodes {some(nodes)}", rest, nodes)


@check("mac-addresses", "each node has its own MAC address", "hosts")
def same_mac(survey: Survey) -> Iterator[Finding]:
    for mac, nodes in _find_shared_macs(survey):
        yield Finding(
            "error",
            f"{some(nodes)} have the same MAC address, {mac}, so each gets packets of the other",
            Remedy("give each its own MAC address; machines that were cloned often have the same"),
            named("Node", *nodes),
            explains=Symptom.SPLIT | Symptom.SILENCE | Symptom.UNREACHABLE,
        )


def find_clones(survey: Survey) -> set[str]:
    """Return the nodes that share a MAC address.  Tests to and from them fail by chance, and show nothing."""
    return {node for _, nodes in _find_shared_macs(survey) for node in nodes}


def _find_shared_macs(survey: Survey) -> Iterator[tuple[str, list[str]]]:
    """Yield each MAC address of several nodes.  These answer only now and then, so neighbours count, too."""
    owners: dict[str, dict[str, str]] = {}
    for node, host in survey.hosts.items():
        for each in host.interfaces:
            if each.up and each.mac.strip("0:"):
                owners.setdefault(each.mac, {})[node] = each.name
    seen: dict[str, set[str]] = {}
    for port in (port for host in survey.hosts.values() for port in host.gossip if port.mac):
        seen.setdefault(port.mac, set()).add(port.name)
    for mac in sorted(owners.keys() | seen.keys()):
        own, heard = owners.get(mac, {}), seen.get(mac, set())
        if len(own.keys() | heard) < 2:
            continue
        # Other interfaces, such as those of pods, may have the same address on all nodes.
        nodes = {node for node, name in own.items() if _leads_to_speakers(survey.hosts[node], name)}
        if all(node in own for node in heard if node in survey.hosts):  # otherwise a router answers for them
            nodes |= heard
        if len(nodes) > 1:
            yield mac, sorted(nodes)


def _leads_to_speakers(host: HostDocument, interface: str) -> bool:
    with suppress(ValueError):
        return any(
            ip_address(port.address) in ip_network(route.network)
            for route in host.routes
            if route.interface == interface and not route.gateway
            for port in host.gossip
        )
    return False
