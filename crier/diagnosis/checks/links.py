"""Checks the nodes' network links for packet loss and duplicate MAC addresses.

For `crier doctor`, each speaker sends UDP pings to other speakers.  It reports how many got lost, and which
MAC address its kernel has for each of these nodes; `survey.gossip_tests` has the results, by the testing and
the tested node.  Each is a `PortCheck`, whose `name` is the tested node.

Each function with `@check` is one check, and yields a finding for each fault.  `ok` is its text for success,
and `needs=["hosts"]` skips it if no speaker has reported.  A finding's `grade` is `seen` if its cause was
observed, and else `possible`.  `explains` names the symptoms, found by other checks, that the fault causes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Final, TypeAlias

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, Symptom, make_subjects
from crier.documents.speaker_documents import HostDocument, PortCheck
from crier.ops.remedies import Remedy, node_remedy
from crier.ops.text import short_list
from crier.policy.network_policy import is_within

Link: TypeAlias = frozenset[str]
"""The names of two nodes."""
MIN_LOST_PINGS: Final = 2
"""Number of lost pings from which a link counts as lossy.  Every network loses single packets."""


@check("loss", ok="no packet loss between the nodes", needs=["hosts"])
def loss(survey: Survey) -> Iterator[Finding]:
    """Report packet loss.  Blame a single node if all its links lose packets."""
    worst_tests = _find_worst_tests(survey)
    links_by_node: dict[str, set[Link]] = {}
    for link in worst_tests:
        for name in link:
            links_by_node.setdefault(name, set()).add(link)
    lossy = {link for link, port in worst_tests.items() if port.lost_pings >= MIN_LOST_PINGS}
    unexplained = set(lossy)
    for node in _find_lossy_nodes(worst_tests, links_by_node):
        if lossy & links_by_node[node]:
            yield _report_loss(
                f"{node} and the other nodes", [worst_tests[link] for link in links_by_node[node]], [node]
            )
            unexplained -= links_by_node[node]
    if nodes := sorted(set[str]().union(*unexplained)):
        between = " and ".join(nodes) if len(nodes) == 2 else f"the nodes {short_list(nodes)}"
        yield _report_loss(between, [worst_tests[link] for link in unexplained], nodes)


def find_lossy_peers(survey: Survey) -> dict[str, set[str]]:
    """Return for some nodes the peers to which they lose packets.  A missing reply proves nothing there."""
    peers: dict[str, set[str]] = {}
    for link, port in _find_worst_tests(survey).items():
        if port.lost_pings >= MIN_LOST_PINGS:
            for node in link:
                peers.setdefault(node, set()).update(link - {node})
    return peers


def _find_worst_tests(survey: Survey) -> dict[Link, PortCheck]:
    """Return for each link the test of the direction with more lost pings.  A speaker may send each reply
    twice, so a test can miss the loss on its return path.
    """
    same_mac_nodes = find_nodes_with_same_mac(survey)
    worst_tests: dict[Link, PortCheck] = {}
    for pair, port in survey.gossip_tests.items():
        link = frozenset(pair)
        if port.pings > 0 and same_mac_nodes.isdisjoint(link):
            worst_tests[link] = max(worst_tests.get(link, port), port, key=attrgetter("lost_pings"))
    return worst_tests


def _find_lossy_nodes(
    worst_tests: Mapping[Link, PortCheck], links_by_node: Mapping[str, set[Link]]
) -> list[str]:
    """Return the nodes that are themselves to blame for lost packets.

    Such a node loses packets on all its links.  At least two of these must lead to healthy nodes, because a
    single lossy link does not show which end is faulty.
    """
    losing = {
        node for node, links in links_by_node.items() if all(worst_tests[link].lost_pings for link in links)
    }

    def count_healthy_peers(node: str) -> int:
        return sum(not link.issubset(losing) for link in links_by_node[node])

    return sorted(node for node in losing if count_healthy_peers(node) > 1)


def _report_loss(between: str, tests: list[PortCheck], nodes: list[str]) -> Finding:
    lost, total = sum(each.lost_pings for each in tests), sum(each.pings for each in tests)
    words = "check cable, switch port and interface for errors and drops"
    return Finding(
        "warning",
        f"{lost / total:.0%} of the packets between {between} get lost",
        node_remedy(words, short_list(nodes), "ip", "-s", "link"),
        make_subjects("Node", *nodes),
        grade="possible",
        evidence=f"{lost} of {total} pings got no reply",
        explains=Symptom.MISSING_REPLIES,
    )


@check("mac-addresses", ok="each node has its own MAC address", needs=["hosts"])
def same_mac(survey: Survey) -> Iterator[Finding]:
    """Report nodes that have the same MAC address, as cloned virtual machines often do."""
    for mac, nodes in _find_shared_macs(survey):
        interfaces = short_list(sorted(filter(None, nodes.values())))
        where = f" on {interfaces}" if interfaces else ""
        yield Finding(
            "error",
            f"{short_list(nodes)} have the same MAC address{where}, {mac}, so each gets packets of the other",
            Remedy("give each its own MAC address; machines that were cloned often have the same"),
            make_subjects("Node", *nodes),
            grade="seen",
            explains=Symptom.NODES_MIXED_UP,
        )


def find_nodes_with_same_mac(survey: Survey) -> set[str]:
    """Return the nodes that share a MAC address.

    Tests to and from them fail at random, and prove nothing.
    """
    return {node for _, nodes in _find_shared_macs(survey) for node in nodes}


def _find_shared_macs(survey: Survey) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield each MAC address that several nodes have, with each node's interface; "" if that is unknown.

    Such nodes are reachable only now and then, so their own reports may be missing.  That is why the neighbor
    tables of the other nodes count, too.
    """
    owners, resolved_nodes = _find_mac_owners(survey), _find_nodes_by_resolved_mac(survey)
    for mac in sorted(owners.keys() | resolved_nodes.keys()):
        reported_by, resolved_to_mac = owners.get(mac, {}), resolved_nodes.get(mac, set())
        if len(reported_by.keys() | resolved_to_mac) < 2:
            continue
        # Only interfaces on the LAN count.  Virtual ones, such as those of pods, may have the same MAC
        # address on all nodes without harm.
        nodes = {node: name for node, name in reported_by.items() if _is_on_lan(survey, node, name)}
        # If a node's own report lacks the MAC address to which others resolve it, a router replies for it.
        is_proxy_arp = any(node in survey.cluster.host_reports for node in resolved_to_mac - {*reported_by})
        if not is_proxy_arp:
            nodes = dict.fromkeys(resolved_to_mac, "") | nodes
        if len(nodes) > 1:
            yield mac, dict(sorted(nodes.items()))


def _find_mac_owners(survey: Survey) -> dict[str, dict[str, str]]:
    """Return for each MAC address the nodes that report it, with the interface."""
    owners: dict[str, dict[str, str]] = {}
    for node, host in survey.cluster.host_reports.items():
        for each in host.interfaces:
            # Skip interfaces without a MAC address, or with one of all zeros, such as the loopback.
            if each.up and each.mac.strip("0:"):
                owners.setdefault(each.mac, {})[node] = each.name
    return owners


def _find_nodes_by_resolved_mac(survey: Survey) -> dict[str, set[str]]:
    """Return for each MAC address the nodes that have it in the neighbor tables of other nodes."""
    node_by_addresses: dict[tuple[str, str], str] = {}
    for port in survey.gossip_tests.values():
        # Two names with one IP address are one machine that was renamed.  Its speaker has the new name.
        has_speaker = port.name in survey.cluster.speaker_reports
        if port.mac and (has_speaker or (port.mac, port.address) not in node_by_addresses):
            node_by_addresses[port.mac, port.address] = port.name
    resolved_nodes: dict[str, set[str]] = {}
    for (mac, _), name in node_by_addresses.items():
        resolved_nodes.setdefault(mac, set()).add(name)
    return resolved_nodes


def _is_on_lan(survey: Survey, node: str, interface: str) -> bool:
    """Return whether a node's interface leads to other speakers, or to the subnet of a Service's VIP."""
    host = survey.cluster.host_reports[node]
    # Only a layer 2 VIP has candidates, the nodes that may announce it by ARP or NDP.
    vips = (vip.address for vip in survey.vips if vip.candidates)
    return leads_to_speakers(host, interface) or _leads_to(host, interface, vips)


def leads_to_speakers(host: HostDocument, interface: str) -> bool:
    """Return whether another speaker's gossip address is in a subnet of this interface."""
    return _leads_to(host, interface, (port.address for port in host.gossip))


def _leads_to(host: HostDocument, interface: str, addresses: Iterable[str]) -> bool:
    """Return whether one of the addresses is in a subnet of the interface."""
    direct = (route for route in host.routes if route.interface == interface and not route.gateway)
    subnets = [route.network for route in direct if not route.network.endswith(("/32", "/128"))]
    return bool(subnets) and any(is_within(address, subnets) for address in addresses)
