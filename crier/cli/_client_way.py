"""Judges the connections that took a client's way: over the LAN, to each node that serves.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, TypeAlias

from crier.diagnosis.finding import Finding, Symptom, named, step
from crier.diagnosis.vips import VipLine
from crier.inspect.lan_document import LanConnection
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, shell
from crier.ops.text import some

CHECK: Final = "client"
HERE: Final = "this machine"
Tests: TypeAlias = Mapping[str, Sequence[LanConnection]]
"""The connections by their sender: a node, or `HERE`."""


def find_serving(vip: VipLine) -> set[str]:
    """Return the nodes that serve new connections to an address."""
    in_layer2 = [node for node, share in vip.shares.items() if share] or [vip.owner]
    return {*in_layer2, *vip.bgp_nodes} - {""}


def judge_tests(service: Service, vips: Iterable[VipLine], tests: Tests) -> Iterator[Finding]:
    """Yield for each address the results of the tests.  Nodes without a test are `skipped`."""
    for vip in vips:
        tried: dict[tuple[str, int], dict[str, LanConnection]] = {}
        for sender, connections in tests.items():
            for each in connections:
                if each.sent and each.address == vip.address and sender != HERE:
                    tried.setdefault((each.node, each.port), {})[sender] = each
        yield from _judge_nodes(service, vip, tried)
        for each in tests.get(HERE, ()):
            if each.sent and each.address == vip.address:
                yield _judge_here(service, vip, each, any(map(_works, tried.values())))


def _works(results: Mapping[str, LanConnection]) -> bool:
    """Return whether all SYNs of one sender were accepted.  Then the others may have a fault of their own."""
    return any(each.accepted == each.sent for each in results.values())


def _judge_nodes(
    service: Service, vip: VipLine, tried: Mapping[tuple[str, int], Mapping[str, LanConnection]]
) -> Iterator[Finding]:
    good = {target: results for target, results in sorted(tried.items()) if _works(results)}
    if good:
        nodes, ports = some(node for node, _ in good), some(str(port) for _, port in good)
        senders = some(sorted(name for each in good.values() for name in each if each[name].accepted))
        text = f"port {ports} on {nodes} answers other nodes over the LAN (tried from {senders})"
        yield step(CHECK, "ok", f"{vip.address}: {text}")
    for (node, port), results in sorted(tried.items()):
        if (node, port) not in good:
            text = f"{node} {_describe(results.values())} that come over the LAN from {some(sorted(results))}"
            evidence = "a firewall or NetworkPolicy that admits clients, but no nodes, has this effect, too"
            fault = _fault(service, vip.address, port, [node], results.values(), text, evidence)
            if fault.severity == "warning":  # some SYNs pass, so nothing keeps nodes out
                fault = replace(fault, evidence="", suspects=named("Node", *results))
            yield fault
    if untested := sorted(find_serving(vip) - {node for node, _ in tried}):
        why = "no other speaker on its LAN has tried" if not tried else "only some nodes are tried"
        if not any(port.protocol == "TCP" for port in service.ports):
            why = "only TCP ports must answer"
        yield step(
            CHECK, "skipped", f"{vip.address}: no connection went to {some(untested)} over the LAN: {why}"
        )


def _judge_here(service: Service, vip: VipLine, result: LanConnection, nodes_connect: bool) -> Finding:
    if result.accepted == result.sent:
        return step(CHECK, "ok", f"{vip.address}: port {result.port} answers {HERE}")
    text = f"it {_describe([result])} from {HERE}"
    evidence = "other nodes get answers, so something treats clients differently, such as a firewall"
    nodes = sorted(find_serving(vip))
    return _fault(service, vip.address, result.port, nodes, [result], text, evidence * nodes_connect)


def _describe(results: Iterable[LanConnection]) -> str:
    sent, accepted, refused = map(sum, zip(*((e.sent, e.accepted, e.refused) for e in results), strict=True))
    if accepted:
        return f"accepts only {accepted} of {sent} connections"
    return "refuses connections" if refused else "answers no connections"


def _fault(
    service: Service,
    address: str,
    port: int,
    nodes: Sequence[str],
    results: Iterable[LanConnection],
    text: str,
    evidence: str,
) -> Finding:
    """Return the finding about connections that fail.  Its remedy only looks, since the cause is unknown."""
    about, is_partly = f"{address} port {port}", any(each.accepted for each in results)
    if service.has_source_ranges and not is_partly:
        return step(CHECK, "skipped", f"{about}: {text}, as loadBalancerSourceRanges may demand")
    watch = shell("tcpdump", "-ni", "any", "host", address, "and", "port", str(port))
    return Finding(
        "warning" if is_partly else "error",
        text,
        Remedy(f"the cause is unknown; see where the packets end, on {some(nodes)}", watch),
        named("Node", *nodes),
        about=about,
        evidence=evidence,
        check=CHECK,
        symptom=Symptom.NO_PORT,
    )
