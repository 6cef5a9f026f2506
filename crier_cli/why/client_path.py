"""Judges the tests that took a client's path: from other nodes, and from this machine.  Does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final, TypeAlias

import msgspec

from crier.diagnosis.admission import Admissions
from crier.diagnosis.checks.return_path import find_asymmetry, find_interfaces
from crier.diagnosis.conflicts import explain_other_host
from crier.diagnosis.finding import Finding, Symptom, named, step
from crier.diagnosis.vips import VipLine, find_addresses
from crier.inspect.cluster import ClusterState
from crier.inspect.lan_document import ClientFlows, LanConnection
from crier.kube.model.network_policy import is_within
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, shell, watch_packets
from crier.ops.text import format_age, some
from crier_cli.common.address_query import Answer
from crier_cli.why.client_location import ClientLocation
from crier_cli.why.steps import StepName

HERE: Final = "this machine"
SOURCE_GUARD: Final = "the switch or hypervisor drops packets from this address (anti-spoofing)"
IGNORES_ARP: Final = "/proc/sys/net/ipv4/conf/{}/drop_gratuitous_arp"
IGNORES_NDP: Final = "/proc/sys/net/ipv6/conf/{}/drop_unsolicited_na"
Tests: TypeAlias = Mapping[str, Sequence[LanConnection]]
"""The connections by the node that sent them."""
Results: TypeAlias = Mapping[str, LanConnection]
"""The connections to one port of one node, by their sender."""


@dataclass(frozen=True, slots=True)
class LocalProbe:
    """The test of one address from this machine."""

    address: str
    location: ClientLocation
    answer: Answer | None = None
    """None if it sent no ARP or NDP query."""
    connections: tuple[LanConnection, ...] = ()
    only_frames_pass: frozenset[int] = frozenset()
    """The ports that have accepted the SYNs in its own frames, but not the connections of its kernel."""
    known_mac: str = ""
    """The entry for the address in its neighbor table before the test; "" if there was none."""
    is_past_handshake: bool = False
    """True if the packets after the handshake were tested, too."""
    stalled_ports: frozenset[int] = frozenset()
    """The ports that have answered the handshake, but not the packet after it."""

    @property
    def open_ports(self) -> set[int]:
        return {each.port for each in self.connections if 0 < each.sent == each.accepted}

    @property
    def closed_ports(self) -> set[int]:
        return {each.port for each in self.connections if each.sent and not each.accepted}

    @property
    def other_hosts(self) -> list[str]:
        """The MAC addresses that have answered its queries, but are those of no node."""
        if self.answer is None:
            return []
        return [mac for mac, node in zip(self.answer.macs, self.answer.nodes, strict=True) if not node]


def drop_disproved(
    cluster: ClusterState, tests: Tests, own: Iterable[LocalProbe]
) -> tuple[ClusterState, list[Finding]]:
    """Return the cluster without those failures of a node's own connections that clients do not have.

    A node's connection to an address passes other rules than a packet from the LAN.  So it proves nothing if
    the same port of this node accepts all connections of another host.  Return a step for each such failure.
    """
    accepting = _find_accepting(tests, own)
    speakers, steps = list(cluster.speakers), []
    for index, speaker in enumerate(cluster.speakers):
        if speaker.why is None:
            continue
        kept = []
        for tried in speaker.why.connections:
            if (
                tried.error
                and tried.protocol == "TCP"
                and (speaker.node, tried.address, tried.port) in accepting
            ):
                text = f"{speaker.node} cannot connect to port {tried.port} itself, but other hosts can"
                steps.append(step(StepName.PORT, "skipped", f"{tried.address}: {text}"))
            else:
                kept.append(tried)
        speakers[index] = replace(speaker, why=msgspec.structs.replace(speaker.why, connections=tuple(kept)))
    return replace(cluster, speakers=tuple(speakers)), steps


def _find_accepting(tests: Tests, own: Iterable[LocalProbe]) -> set[tuple[str, str, int]]:
    """Return each node, address and port that has accepted all connections of another host."""
    results = chain(*tests.values())
    found = {(each.node, each.address, each.port) for each in results if 0 < each.sent == each.accepted}
    for test in own:
        if test.answer and len(test.answer.nodes) == 1:  # otherwise it is unknown which host has accepted
            found.update((test.answer.nodes[0], test.address, port) for port in test.open_ports)
    return found


class ClientPath:
    """Judges the tests of one address.  A failure counts only if a client's packet would have passed."""

    def __init__(self, cluster: ClusterState, service: Service, vip: VipLine) -> None:
        self._cluster, self._service, self._vip = cluster, service, vip
        self._admission = Admissions(cluster).of(service)

    def judge(self, tests: Tests, own: LocalProbe | None = None) -> Iterator[Finding]:
        """Yield the results of the nodes' tests, and then those of this machine."""
        tried: dict[tuple[str, int], dict[str, LanConnection]] = {}
        for sender, connections in tests.items():
            for each in connections:
                if each.sent and each.address == self._vip.address:
                    tried.setdefault((each.node, each.port), {})[sender] = each
        good = {target: results for target, results in sorted(tried.items()) if _works(results)}
        if good:
            yield self._describe_good(good)
        for (node, port), results in sorted(tried.items()):
            if (node, port) not in good:
                yield self._judge_failed(node, port, results, own)
        if tried and (untested := some(sorted(self._vip.serving - {node for node, _ in tried}))):
            text = f"{self._vip.address}: no connection went to {untested} over the LAN"
            yield step(StepName.CLIENT, "skipped", text)
        if own is not None:
            yield from self._judge_own(own, nodes_connect=bool(good))

    def find_replies(self, clients: Mapping[str, Sequence[ClientFlows]]) -> Iterator[ClientFlows]:
        """Yield the flows that prove a path.  Over UDP, nothing shows whether a reply has passed a router."""
        for node in sorted(self._vip.serving & clients.keys()):
            asymmetry = find_asymmetry(self._cluster, node, self._vip)
            # A flow that is in conntrack has not bypassed the gateway's rules.
            is_asymmetric = asymmetry is not None and not asymmetry.has_active_gateway
            for each in clients[node]:
                may_be_lost = each.protocol == "UDP" and each.is_routed and is_asymmetric
                if each.address == self._vip.address and each.replied > each.unreplied and not may_be_lost:
                    yield each

    def _describe_good(self, good: Mapping[tuple[str, int], Results]) -> Finding:
        nodes, ports = some(node for node, _ in good), some(str(port) for _, port in good)
        senders = some(sorted(name for each in good.values() for name in each if each[name].accepted))
        text = f"port {ports} on {nodes} answers other nodes over the LAN (tried from {senders})"
        return step(StepName.CLIENT, "ok", f"{self._vip.address}: {text}")

    def _judge_failed(self, node: str, port: int, results: Results, own: LocalProbe | None) -> Finding:
        address = self._vip.address
        if self._vip.health in ("conflict", "several"):  # they went to the host that answered first
            return step(
                StepName.CLIENT, "skipped", f"{address} port {port}: the SYNs may have gone to another host"
            )
        policies = {
            sender: self._admission.find_blocking_policy(find_addresses(self._cluster, sender), address)
            for sender in results
        }
        proofs = {sender: each for sender, each in results.items() if not policies[sender]}
        if not proofs:
            why = f"{some(policies.values())} may block the nodes"
            text = f"{address} port {port}: not tested from the nodes, because {why}"
            return step(StepName.CLIENT, "skipped", text)
        text = f"{node} {_describe(proofs.values())} that come over the LAN from {some(sorted(proofs))}"
        fault = self._fault(port, [node], proofs.values(), text)
        if fault.severity == "warning":  # some SYNs pass, so nothing keeps nodes out
            return replace(
                fault, suspects=named("Node", *proofs), symptom=fault.symptom | Symptom.CLIENTS_FAIL
            )
        if own and port in own.open_ports and not own.location.doubt and self._vip.serving == {node}:
            return step(
                StepName.CLIENT, "skipped", f"{fault.about}: {text}, but it answers {HERE}, which is a client"
            )
        barrier = "a firewall or policy that admits clients, but no nodes"
        if own and port in own.closed_ports:
            barrier = "a firewall or policy"  # it keeps this machine out, too
        return replace(fault, causes=("the node does not forward them", barrier, SOURCE_GUARD))

    def _judge_own(self, own: LocalProbe, *, nodes_connect: bool) -> Iterator[Finding]:
        if own.location.obstacle:
            yield _skip(own.address, f"{HERE} has not tested it: {own.location.obstacle}")
        if self._had_old_mac(own):
            yield self._explain_old_mac(own)
        if own.answer is not None:
            yield self._judge_answer(own.answer, own.other_hosts, own.location)
        if own.open_ports:
            ports = some(map(str, sorted(own.open_ports)))
            yield step(StepName.CLIENT, "ok", f"{own.address}: port {ports} answers {HERE}")
        for each in own.connections:
            if each.accepted < each.sent:
                yield self._judge_own_failure(each, own, nodes_connect=nodes_connect)

    def _had_old_mac(self, own: LocalProbe) -> bool:
        """Return whether this machine's neighbor table had another host than the one that has the address."""
        owner = self._cluster.hosts.get(self._vip.owner)
        if not own.known_mac or (owner and own.known_mac in {each.mac for each in owner.interfaces}):
            return False
        if own.answer and own.answer.macs:
            return own.known_mac not in own.answer.macs
        # Without a query, the entry may be that of an access point that answers for the owner.
        return owner is not None and bool(own.closed_ports) and not own.location.doubt

    def _explain_old_mac(self, own: LocalProbe) -> Finding:
        hosts = self._cluster.hosts.items()
        former = [node for node, host in hosts if own.known_mac in {each.mac for each in host.interfaces}]
        who = some(former) or "a former owner"
        text = f"{HERE} still had the MAC address of {who} ({own.known_mac}) in its neighbor table"
        file = IGNORES_NDP if ":" in own.address else IGNORES_ARP
        interfaces = filter(None, ("all", own.location.interface))
        settings = shell("cat", *(file.format(each) for each in interfaces))
        return Finding(
            "error",
            f"{text}, so it has missed the move to {self._vip.owner or 'another node'}",
            Remedy("see whether it ignores gratuitous ARP; then each failover fails for it", settings),
            grade="possible",
            about=own.address,
            evidence="the query of this test may have corrected the entry" if own.answer else "",
            causes=("it ignores gratuitous ARP or NDP", "a switch filters them", "a static entry"),
            check=StepName.LAN,
        )

    def _explain_stall(self, result: LanConnection, location: ClientLocation) -> Finding:
        """Return the finding about connections that get no answer after their handshake."""
        serving = sorted(self._vip.serving)
        count = f"{result.sent - result.accepted} of {result.sent} connections"
        text = f"it answers the handshake of {HERE}, but no packet after it ({count})"
        fault = replace(self._fault(result.port, serving, [result], text), symptom=Symptom.NONE)
        hosts = self._cluster.hosts
        beside = [n for n in serving if n in hosts and find_interfaces(hosts[n].routes, [location.source])]
        if not (location.gateway and beside):
            return replace(fault, causes=("a stateful firewall that sees only one direction",))
        return replace(
            fault,
            evidence=f"the SYN went to the router {location.gateway}, and the reply came straight from "
            f"{some(beside)}, in the subnet of {HERE}",
            causes=("the router is a stateful firewall, and drops what it sees in only one direction",),
        )

    def _judge_own_failure(self, result: LanConnection, own: LocalProbe, *, nodes_connect: bool) -> Finding:
        location = own.location
        if result.port in own.stalled_ports:
            return self._explain_stall(result, location)
        if result.accepted:  # so this machine has a path there
            location = replace(location, doubt="")
        text = f"it {_describe([result])} from {HERE}"
        fault = self._fault(result.port, sorted(self._vip.serving), [result], text)
        policy = (
            "" if result.accepted else self._admission.find_blocking_policy([location.source], result.address)
        )
        is_far = location.doubt and not policy
        if is_far and (nodes := self._find_without_route(location.source)):
            return self._explain_no_route_back(fault, nodes, location.source)
        if doubt := f"{policy} may block it" if policy else location.doubt:
            return _skip(result.address, f"{HERE} gets no connection to port {result.port}; {doubt}")
        is_only_here = nodes_connect and not result.accepted
        fault = replace(
            fault, symptom=Symptom.CLIENTS_FAIL if is_only_here else Symptom.CLIENTS_FAIL | fault.symptom
        )
        own_faults = (
            f"an old MAC address, a route or a firewall on {HERE}",
            f"the node's route back to {HERE}",
        )
        if result.port in own.only_frames_pass:
            words = "see to which MAC address, and from which address, its packets go"
            look = watch_packets(words, HERE, "host", result.address)
            evidence = "it answers frames that bypass the kernel of this machine"
            return replace(fault, remedy=look, evidence=evidence, causes=own_faults)
        if is_only_here:
            causes = "a firewall that admits only the cluster", *own_faults
            return replace(fault, evidence="other nodes get replies", causes=causes)
        return fault

    def _find_without_route(self, client: str) -> list[str]:
        """Return the nodes that serve the address, but have no route to a client in their main table."""
        tables = {node: host.routes for node, host in self._cluster.hosts.items() if host.routes}
        return [
            node
            for node in sorted(self._vip.serving & tables.keys())
            if client and not is_within(client, [route.network for route in tables[node]])
        ]

    def _explain_no_route_back(self, fault: Finding, nodes: Sequence[str], client: str) -> Finding:
        """Return a guess, because a router may translate the address, and a node may have more tables."""
        return replace(
            fault,
            severity="warning",
            evidence=f"the main routing table of {some(nodes)} has no route back to {client}",
            remedy=Remedy(f"ask the kernel for one; on {nodes[0]}", shell("ip", "route", "get", client)),
            check=StepName.LAN,
            explains=Symptom.CLIENTS_FAIL,
        )

    def _judge_answer(self, answer: Answer, others: Sequence[str], location: ClientLocation) -> Finding:
        """Say which node or other host answers this machine's ARP or NDP queries.  `others`: no nodes."""
        address, nodes = answer.address, sorted(set(filter(None, answer.nodes)))
        if answer.problem:
            return step(StepName.LAN, "skipped", f"{address}: {answer.problem}")
        if others and self._cluster.arp_proxies.issuperset(others):
            return step(
                StepName.LAN, "ok", f"{address}: a router ({some(others)}) answers {HERE} by local proxy ARP"
            )
        if nodes and others:
            cluster = self._cluster
            cause = explain_other_host(
                others[0], address, cluster.routers, cluster.nodes_without_speaker, cluster.namespace
            )
            text = f"{some(nodes)} and {cause.about}, which has no speaker, both answer {HERE}"
            return replace(cause, check=StepName.LAN, about=address, text=text)
        if len(nodes) == 1:
            return step(StepName.LAN, "ok", f"{address}: {nodes[0]} ({some(answer.macs)}) answers {HERE}")
        if nodes:
            look = Remedy("run all checks", shell("crier", "doctor"))
            text = f"{address}: several nodes answer {HERE}: {some(nodes)}"
            return Finding(
                "error", text, look, grade="possible", check=StepName.LAN, symptom=Symptom.SECOND_RESPONDER
            )
        return self._judge_other_hosts(others, location) if others else self._judge_silence(location)

    def _judge_other_hosts(self, macs: Sequence[str], location: ClientLocation) -> Finding:
        vip = self._vip
        text = f"{vip.address}: {some(macs)} answers {HERE}"
        if vip.is_only_routed or vip.owner not in {"", *self._cluster.hosts}:  # a router, or a silent node
            return step(StepName.LAN, "ok", text)
        causes = ["another host has the address", "a router or access point does proxy ARP"]
        return Finding(
            "warning",
            f"{text}, and is not a node",
            self._watch_queries(),
            grade="possible",
            causes=("this machine is on another LAN", *causes) if location.doubt else tuple(causes),
            check=StepName.LAN,
            symptom=Symptom.ADDRESS_CONFLICT,
        )

    def _judge_silence(self, location: ClientLocation) -> Finding:
        text = f"no host answers {HERE}"
        if location.doubt:
            return _skip(self._vip.address, f"{text}; {location.doubt}")
        causes = ("a VLAN or filter between this machine and the nodes",) if self._vip.seen else ()
        look = self._watch_queries()
        return Finding(
            "error",
            text,
            look,
            grade="possible",
            about=self._vip.address,
            causes=causes,
            check=StepName.LAN,
            symptom=Symptom.NO_ARP_REPLY,
        )

    def _watch_queries(self) -> Remedy:
        address = self._vip.address
        condition = ("icmp6",) if ":" in address else ("arp", "host", address)
        return watch_packets("see whether its requests arrive", self._vip.owner or "a node", *condition)

    def _fault(self, port: int, nodes: Sequence[str], results: Iterable[LanConnection], text: str) -> Finding:
        """Return the finding about connections that fail."""
        address = self._vip.address
        condition = "host", address, "and", "port", str(port)
        return Finding(
            "warning" if any(each.accepted for each in results) else "error",
            text,
            watch_packets("see where the packets are dropped", some(nodes) or "a node", *condition),
            named("Node", *nodes),
            grade="possible",
            about=f"{address} port {port}",
            check=StepName.CLIENT,
            symptom=Symptom.PORT_FAILS,
        )


def describe_replies(flows: ClientFlows) -> Finding:
    count = f"{flows.replied} of {flows.replied + flows.unreplied} flows"
    text = f"{flows.protocol} port {flows.port} replied to clients {format_age(flows.age)} ({count})"
    return step(StepName.REPLIES, "ok", f"{flows.address}: {text}")


def _skip(address: str, text: str) -> Finding:
    return Finding("skipped", text, about=address, check=StepName.HERE)


def _works(results: Results) -> bool:
    """Return whether all SYNs of one sender were accepted.  Then the others may have a fault of their own."""
    return any(each.accepted == each.sent for each in results.values())


def _describe(results: Collection[LanConnection]) -> str:
    if accepted := sum(each.accepted for each in results):
        return f"accepts only {accepted} of {sum(each.sent for each in results)} connections"
    return "refuses connections" if any(each.refused for each in results) else "answers no connections"
