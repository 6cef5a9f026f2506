"""Checks the nodes' links with the tests between speakers: lost packets, and equal MAC addresses."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final, TypeAlias

from crier.diagnosis.finding import Finding, Symptom, named
from crier.diagnosis.survey import Survey, check
from crier.inspect.speaker_documents import HostDocument, PortCheck
from crier.kube.model.network_policy import is_within
from crier.ops.remedies import Remedy, shell
from crier.ops.text import some

Link: TypeAlias = frozenset[str]
"""The names of two nodes."""
MIN_LOST: Final = 2
"""Number of pings that one node must lose on the way to another.  Every network loses single packets."""


@check("loss", ok="no packet loss between the nodes", needs=["hosts"])
def loss(survey: Survey) -> Iterator[Finding]:
    """Name a node if packets get lost between it and all others, but not among these; else the pairs."""
    worst = _find_worst_tests(survey)
    links_of: dict[str, set[Link]] = {}
    for link in worst:
        for name in link:
            links_of.setdefault(name, set()).add(link)
    lossy = {link for link, port in worst.items() if port.lost_pings >= MIN_LOST}
    rest = set(lossy)
    for node in _find_losing(worst, links_of):
        if lossy & links_of[node]:
            yield _report_loss(
                f"{node} and the other nodes", [worst[link] for link in links_of[node]], [node]
            )
            rest -= links_of[node]
    if nodes := sorted(set[str]().union(*rest)):
        between = " and ".join(nodes) if len(nodes) == 2 else f"the nodes {some(nodes)}"
        yield _report_loss(between, [worst[link] for link in rest], nodes)


def _find_worst_tests(survey: Survey) -> dict[Link, PortCheck]:
    """Return the worse direction of each link, because some answers are sent twice."""
    clones = find_clones(survey)
    worst: dict[Link, PortCheck] = {}
    for pair, port in survey.ports.items():
        link = frozenset(pair)
        if port.pings > 0 and clones.isdisjoint(link):
            worst[link] = max(worst.get(link, port), port, key=attrgetter("lost_pings"))
    return worst


def _find_losing(worst: Mapping[Link, PortCheck], links_of: Mapping[str, set[Link]]) -> list[str]:
    """Return the nodes that lose packets on all their links, at least two of which lead to healthy nodes."""
    losing = {node for node, links in links_of.items() if all(worst[link].lost_pings for link in links)}

    def count_healthy_peers(node: str) -> int:
        return sum(not link.issubset(losing) for link in links_of[node])

    return sorted(node for node in losing if count_healthy_peers(node) > 1)


def _report_loss(between: str, tests: list[PortCheck], nodes: list[str]) -> Finding:
    gone, total = sum(each.lost_pings for each in tests), sum(each.pings for each in tests)
    words = f"check cable, switch port and interface for errors and drops; on {some(nodes)}"
    return Finding(
        "warning",
        f"{gone / total:.0%} of the packets between {between} get lost",
        Remedy(words, shell("ip", "-s", "link")),
        named("Node", *nodes),
        grade="possible",
        evidence=f"{gone} of {total} pings got no reply",
        explains=Symptom.CLIENTS,
    )


@check("mac-addresses", ok="each node has its own MAC address", needs=["hosts"])
def same_mac(survey: Survey) -> Iterator[Finding]:
    for mac, nodes in _find_shared_macs(survey):
        interfaces = some(sorted(filter(None, nodes.values())))
        where = f" on {interfaces}" if interfaces else ""
        yield Finding(
            "error",
            f"{some(nodes)} have the same MAC address{where}, {mac}, so each gets packets of the other",
            Remedy("give each its own MAC address; machines that were cloned often have the same"),
            named("Node", *nodes),
            grade="seen",
            explains=Symptom.SPLIT | Symptom.SILENCE | Symptom.UNREACHABLE | Symptom.SECOND_NODE,
        )


def find_clones(survey: Survey) -> set[str]:
    """Return the nodes that share a MAC address.  Tests to and from them fail by chance, and show nothing."""
    return {node for _, nodes in _find_shared_macs(survey) for node in nodes}


def _find_shared_macs(survey: Survey) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield each MAC address of several nodes, with the interface of each; "" if it is unknown.

    These nodes answer only now and then, so the neighbor tables of the others count, too.
    """
    owners, neighbors = _find_mac_owners(survey), _find_neighbors(survey)
    for mac in sorted(owners.keys() | neighbors.keys()):
        own, heard = owners.get(mac, {}), neighbors.get(mac, set())
        if len(own.keys() | heard) < 2:
            continue
        # Other interfaces, such as those of pods, may have the same address on all nodes.
        nodes = {node: name for node, name in own.items() if _is_on_lan(survey, node, name)}
        if all(node in own for node in heard if node in survey.hosts):  # otherwise a router answers for them
            nodes = dict.fromkeys(heard, "") | nodes
        if len(nodes) > 1:
            yield mac, dict(sorted(nodes.items()))


def _find_mac_owners(survey: Survey) -> dict[str, dict[str, str]]:
    """Return for each MAC address the nodes that report it, with the interface."""
    owners: dict[str, dict[str, str]] = {}
    for node, host in survey.hosts.items():
        for each in host.interfaces:
            if each.up and each.mac.strip("0:"):
                owners.setdefault(each.mac, {})[node] = each.name
    return owners


def _find_neighbors(survey: Survey) -> dict[str, set[str]]:
    """Return for each MAC address the nodes at which other nodes see it."""
    names: dict[tuple[str, str], str] = {}
    for port in survey.ports.values():
        # Two names with one IP address are one machine that was renamed.  Its speaker has the new name.
        if port.mac and (port.name in survey.documents or (port.mac, port.address) not in names):
            names[port.mac, port.address] = port.name
    neighbors: dict[str, set[str]] = {}
    for (mac, _), name in names.items():
        neighbors.setdefault(mac, set()).add(name)
    return neighbors


def _is_on_lan(survey: Survey, node: str, interface: str) -> bool:
    """Return whether an interface of a node leads to other speakers, or is in the subnet of a VIP."""
    host = survey.hosts[node]
    vips = (vip.address for vip in survey.vips if vip.candidates)
    return leads_to_speakers(host, interface) or _leads_to(host, interface, vips)


def leads_to_speakers(host: HostDocument, interface: str) -> bool:
    return _leads_to(host, interface, (port.address for port in host.gossip))


def _leads_to(host: HostDocument, interface: str, addresses: Iterable[str]) -> bool:
    """Return whether one of the addresses is in a subnet of the interface."""
    direct = (route for route in host.routes if route.interface == interface and not route.gateway)
    subnets = [route.network for route in direct if not route.network.endswith(("/32", "/128"))]
    return bool(subnets) and any(is_within(address, subnets) for address in addresses)
