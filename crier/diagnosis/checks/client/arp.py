"""Explains what the user's machine ("this machine") sees when `crier why` resolves a Service's VIP.

On the VIP's LAN, `crier why` sends ARP requests or neighbor solicitations.  Exactly one node should reply:
the VIP's owner.  The faults are no reply, several replies, a reply from a foreign host, and a neighbor table
that still had the previous owner.  Each result is a `Finding`, which is printed as one line (a step) under
the name in `check`: `LAN`, or `HERE` for a test that proves nothing.  `step_finding` makes a simple one.

`location.doubt` is the reason why a failure from this machine proves nothing, such as a router in between; it
is "" on the nodes' LAN.  Most findings have the grade `possible`: the test shows only a `symptom`, for which
`crier why` then looks for a cause among the cluster's checks.  `cluster.host_reports` has the interfaces that
the speakers report.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from crier.diagnosis.checks.vip.conflicts import explain_other_host
from crier.diagnosis.checks.vip.stale_cache import STALE_CACHE, explain_stale_cache
from crier.diagnosis.finding import Finding, Symptom, make_subjects, step_finding
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import Answer, ClientLocation, LocalProbe
from crier.ops.remedies import DOCTOR_COMMAND, Remedy, format_command, tcpdump_arp_remedy
from crier.ops.text import short_list

THIS_MACHINE: Final = "this machine"
IGNORES_ARP: Final = "/proc/sys/net/ipv4/conf/{}/drop_gratuitous_arp"
IGNORES_NDP: Final = "/proc/sys/net/ipv6/conf/{}/drop_unsolicited_na"
"""The sysctls with which Linux ignores gratuitous ARP and unsolicited neighbor advertisements."""


def check_neighbor_entry(cluster: ClusterState, vip: VipLine, local: LocalProbe) -> Iterator[Finding]:
    """Report a missed gratuitous ARP: `known_mac`, the neighbor entry from before the test, is stale."""
    if not _had_old_mac(cluster, vip, local):
        return
    who = short_list(_find_nodes_with_mac(cluster, local.known_mac)) or "a former owner"
    text = f"{THIS_MACHINE} still had the MAC address of {who} ({local.known_mac}) in its neighbor table"
    file = IGNORES_NDP if ":" in local.address else IGNORES_ARP
    interfaces = filter(None, ("all", local.location.interface))
    settings = format_command("cat", *map(file.format, interfaces))
    yield Finding(
        "error",
        f"{text}, so it has missed the move to {vip.owner or 'another node'}",
        Remedy("see whether it ignores gratuitous ARP; then each failover fails for it", settings),
        grade="possible",
        about=local.address,
        evidence="the query of this test may have corrected the entry" if local.answer else "",
        causes=("it ignores gratuitous ARP or NDP", "a switch filters them", "a static entry"),
        check=StepName.LAN,
    )


def _had_old_mac(cluster: ClusterState, vip: VipLine, local: LocalProbe) -> bool:
    """Return whether this machine's neighbor table had another host than the one that has the address."""
    if not local.known_mac or vip.owner in _find_nodes_with_mac(cluster, local.known_mac):
        return False
    if local.answer and local.answer.macs:
        return local.known_mac not in local.answer.macs
    # No host has replied to ARP or NDP, so the entry cannot be compared.  It may be right, if an access point
    # does proxy ARP for the owner.  So count it as stale only if connections from the nodes' LAN fail, too.
    return vip.owner in cluster.host_reports and bool(local.closed_ports) and not local.location.doubt


def _find_nodes_with_mac(cluster: ClusterState, mac: str) -> list[str]:
    return [
        node
        for node, host in cluster.host_reports.items()
        if any(each.mac == mac for each in host.interfaces)
    ]


def judge_replies(cluster: ClusterState, vip: VipLine, answer: Answer, location: ClientLocation) -> Finding:
    """Return the step that says which nodes or foreign hosts reply to this machine's requests.  `answer` has
    the MAC addresses that replied, and for each its node or "".
    """
    address, nodes, foreign_macs = vip.address, sorted(set(filter(None, answer.nodes))), answer.foreign_macs
    if answer.problem:
        return step_finding(StepName.LAN, "skipped", f"{address}: {answer.problem}")
    # A router that does proxy ARP, as in a private VLAN, forwards the packets, and so is no conflict.
    if foreign_macs and cluster.arp_proxies >= set(foreign_macs):
        text = f"a router ({short_list(foreign_macs)}) answers {THIS_MACHINE} by local proxy ARP"
        return step_finding(StepName.LAN, "ok", f"{address}: {text}")
    if nodes and foreign_macs:
        return _explain_conflict(cluster, address, nodes, foreign_macs[0])
    if len(nodes) == 1 and vip.owner and nodes != [vip.owner]:
        return replace(explain_stale_cache(vip.owner, nodes[0]), about=address, check=StepName.LAN)
    if len(nodes) == 1 and len(answer.macs) > 1:
        text = (
            f"{address}: {nodes[0]} answers {THIS_MACHINE} on several interfaces ({short_list(answer.macs)})"
        )
        remedy = Remedy("name the right one in the L2Advertisement's interfaces")
        return Finding(
            "warning", text, remedy, grade="seen", check=StepName.LAN, explains=Symptom.CLIENTS_FAIL
        )
    if len(nodes) == 1:
        return step_finding(
            StepName.LAN, "ok", f"{address}: {nodes[0]} ({short_list(answer.macs)}) answers {THIS_MACHINE}"
        )
    if nodes:
        return _explain_several_replies(address, "nodes", nodes)
    # On the nodes' LAN, several unknown MAC addresses may be nodes whose speakers have not responded to
    # `crier`.  But if only BGP announces the VIP, they are routers.
    if len(foreign_macs) > 1 and not location.doubt and not vip.is_bgp_only:
        return _explain_several_replies(address, "hosts", foreign_macs)
    if foreign_macs:
        return _judge_foreign_reply(cluster, vip, foreign_macs, location)
    return _explain_no_reply(vip, location)


def _explain_conflict(cluster: ClusterState, address: str, nodes: Sequence[str], foreign_mac: str) -> Finding:
    # This says what the host is, such as a router or a node without a speaker, with the fitting remedy.
    cause = explain_other_host(
        foreign_mac, address, cluster.routers, cluster.nodes_without_speaker, cluster.namespace
    )
    text = f"{short_list(nodes)} and {cause.about}, which has no speaker, both answer {THIS_MACHINE}"
    return replace(cause, check=StepName.LAN, about=address, text=text)


def _explain_several_replies(address: str, kind: str, names: Sequence[str]) -> Finding:
    return Finding(
        "error",
        f"{address}: several {kind} answer {THIS_MACHINE}: {short_list(names)}",
        Remedy("run all checks", DOCTOR_COMMAND),
        grade="possible",
        check=StepName.LAN,
        symptom=Symptom.SECOND_RESPONDER,
        main_suspects=make_subjects("Node", *names),
    )


def _judge_foreign_reply(
    cluster: ClusterState, vip: VipLine, macs: Sequence[str], location: ClientLocation
) -> Finding:
    """Return the step if only MAC addresses of no known node reply."""
    text = f"{vip.address}: {short_list(macs)} answers {THIS_MACHINE}"
    # With BGP alone, the host is a router.  Or it is an owner whose speaker has not reported its interfaces.
    if vip.is_bgp_only or (vip.owner and vip.owner not in cluster.host_reports):
        return step_finding(StepName.LAN, "ok", text)
    causes = "another host has the address", "a router or access point does proxy ARP", STALE_CACHE
    return Finding(
        "warning",
        f"{text}, and is not a node",
        _watch_requests(vip),
        grade="possible",
        causes=("this machine is on another LAN", *causes) if location.doubt else causes,
        check=StepName.LAN,
        symptom=Symptom.ADDRESS_CONFLICT,
    )


def _explain_no_reply(vip: VipLine, location: ClientLocation) -> Finding:
    text = f"no host answers {THIS_MACHINE}"
    if location.doubt:
        return Finding("skipped", f"{text}; {location.doubt}", about=vip.address, check=StepName.HERE)
    # `seen` is the speakers' evidence that the VIP works, so then the fault is near this machine.
    macvlan = (
        f"this machine is a macvlan pod on {vip.owner}, which has no macvlan interface with a route to it"
    )
    causes = ("a VLAN or filter between this machine and the nodes", macvlan) if vip.seen else ()
    return Finding(
        "error",
        text,
        _watch_requests(vip),
        grade="possible",
        about=vip.address,
        causes=causes,
        check=StepName.LAN,
        symptom=Symptom.NO_ARP_REPLY,
        main_suspects=make_subjects("Node", vip.owner),
    )


def _watch_requests(vip: VipLine) -> Remedy:
    return tcpdump_arp_remedy("see whether its requests arrive", vip.owner or "a node", vip.address)
