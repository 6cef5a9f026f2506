"""Compares what `crier why` and `crier doctor` say with what clients and pods really get.  Does no I/O.

`search.py` calls it for each random topology.  Each `check_*` function gets the command's JSON output, and
yields a sentence for each false statement.  Inbound is traffic from clients to a LoadBalancer Service.
Outbound is traffic from the Service's pods, which must have the Service's address as its source (egress).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from crier.inspect.local_probe import REACH_APPLICATION
from lab.nemesis.topology import Topology
from lab.rest import Object

EXPECTED_IN_LAB: Final = frozenset({"clock", "lateness", "loss", "pauses", "realtime"})
"""The checks whose warnings are true in the lab, because it shares a busy machine."""


class Served(NamedTuple):
    """The protocols on all of whose ports a client gets replies: the client on the LAN, and one behind
    the router.
    """

    local: frozenset[str]
    routed: frozenset[str]


class OutboundResult(NamedTuple):
    """The result of a pod's new connection."""

    node: str
    server: str
    expected: str
    """The source address that the server should see."""
    seen: str
    """The source that the server has seen; "" if it has not replied."""

    def __str__(self) -> str:
        result = f"source {self.seen}" if self.seen else "no reply"
        return f"{self.node} -> {self.server}: {result}"


def check_harmless_inbound(why: Object, topology: Topology, served: Served) -> Iterator[str]:
    """Check a `crier why` without `--reach-application`.  It may miss only what it names as untested."""
    verdict, conclusion = why["verdict"], why["conclusion"]
    _, _, left_open = conclusion.partition(f"Not tested without {REACH_APPLICATION}: ")
    has_conntrack = topology.platform.plugin == "netfilter"
    if "after the handshake" in left_open and not topology.port_fault:
        # Other clients' flows prove nothing for a routed client.
        if has_conntrack and "TCP" in served.local and not topology.is_client_routed:
            yield f"clients have completed connections, but: {conclusion}"
        # With conntrack, the clients' own flows must show a firewall that passes only handshakes.
        if verdict == "works" and "TCP" not in served.local and not has_conntrack:
            return
    udp_ports = topology.list_ports("UDP")
    is_udp_port_closed = topology.port_fault == "closed" and topology.faulty_port_number in udp_ports
    if is_udp_port_closed and not has_conntrack and verdict == "unconfirmed" and "UDP" in left_open:
        return
    yield from check_inbound(why, topology, served)


def check_inbound(why: Object, topology: Topology, served: Served) -> Iterator[str]:
    """Check the verdict of a `crier why` that has run on the filtered client, or else on that of the LAN."""
    verdict, conclusion = why["verdict"], why["conclusion"]
    local_works, routed_works = (each == {*topology.protocols} for each in served)
    if topology.port_fault:
        yield from _check_port_fault(why, topology, others_work=local_works or routed_works)
        return
    can_be_proven = topology.protocols == ("TCP",) or topology.platform.plugin == "netfilter"
    is_limited = "clients behind a router" in why["untested"] or "Other clients may fail" in conclusion
    understates = {"broken": True, "partial": routed_works, "unconfirmed": can_be_proven}.get(verdict)
    if verdict == "works" and not local_works and ("this machine" in conclusion or not routed_works):
        yield f"the client gets no reply, but: {conclusion}"
    elif verdict == "works" and not routed_works and not is_limited:
        yield f"a client behind the router gets no reply, but: {conclusion}"
    elif local_works and understates:
        yield f"the client is served, but: {conclusion}"
    if not any(served) and (cause := _name_cause(topology)) not in conclusion:
        yield f"no client is served, but the first line lacks '{cause}': {conclusion}"


def _check_port_fault(why: Object, topology: Topology, *, others_work: bool) -> Iterator[str]:
    """Check the verdict if one port does not work for the client on which `crier why` has run."""
    verdict, conclusion, port = why["verdict"], why["conclusion"], topology.faulty_port_number
    if verdict == "works":
        yield f"port {port} does not work, but: {conclusion}"
    elif not topology.is_documented:
        return  # the first line may name another fault
    elif (topology.extra_ports or topology.protocols[1:]) and not re.search(rf"port {port}\b", conclusion):
        yield f"the first line does not name port {port}: {conclusion}"
    elif others_work and (verdict == "broken" or "between this machine and" not in conclusion):
        yield f"the other client is served, but: {conclusion}"
    elif topology.port_fault == "unnamed" and why["grade"] != "follows":
        yield f"the EndpointSlice lacks port {port}, but the cause is a guess: {conclusion}"


def _name_cause(topology: Topology) -> str:
    """Return words that name the most basic fault of a topology; "" if it has none, or several."""
    causes = {
        "cut off from the network": topology.dead_node,
        "subnet": topology.pool == "off-subnet",
        "but no pod on": topology.sharing == "apart",
    }
    found = [words for words, applies in causes.items() if applies]
    return found[0] if len(found) == 1 else ""


def check_warnings(doctor: Object, ignored: Collection[str] = ()) -> Iterator[str]:
    """Check that `crier doctor` does not warn about a setup that works as documented."""
    for each in doctor["checks"]:
        if each["state"] in ("warn", "fail") and each["name"] not in {*EXPECTED_IN_LAB, *ignored}:
            yield f"it works as documented, but {each['name']} warns: {each['text']}"


def check_outbound(why: Object, outcomes: Collection[OutboundResult]) -> Iterator[str]:
    """Check the egress step of `crier why` against the connections that the pods have repeated for
    a while.
    """
    conclusion, broken = why["conclusion"], [each for each in outcomes if each.seen != each.expected]
    states = {each["state"] for each in why["steps"] if each["step"] == "egress"}
    if not outcomes:
        if "ok" in states:
            yield "no pod has sent, but egress is ok"
    elif broken and "fail" not in states:
        yield f"{broken[0]}, but: {conclusion}"
    elif not broken and ("fail" in states or "ok" not in states):
        yield f"all connections of the pods work, but egress is {', '.join(sorted(states))}: {conclusion}"
    for each in broken:  # one fault must not hide another
        replying = map(ip_network, _list_evidence(why, each.node, "replying"))
        if any(ip_address(each.server) in network for network in replying):
            yield f"{each}, but its network is said to reply"
        elif each.server not in _list_evidence(why, each.node, "unreplied"):
            yield f"{each}, but nothing names this server"


def check_idle(why: Object) -> Iterator[str]:
    """Check that `crier why` reports no failure for a Service with egress that has no pods now."""
    if any(each["state"] == "fail" for each in why["steps"]):
        yield f"the Service only waits for its next Job, but: {why['conclusion']}"


def _list_evidence(why: Object, node: str, field: str) -> list[str]:
    """Return the servers or networks that `crier why` lists for a node, as `replying` or as `unreplied`."""
    addresses = (address for each in why["egress"] if each["node"] == node for address in each["addresses"])
    return [value for each in addresses for value in each[field]]
