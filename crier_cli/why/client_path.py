"""Evaluates the tests of `crier why` that took a client's path to a Service, over the network.  Does no I/O.

There are two kinds.  Speakers (Crier's pods on the nodes) send TCP SYNs over the LAN to the nodes that serve
the Service's address (VIP).  And this machine, on which `crier` runs, resolves the VIP by ARP or NDP, and
connects to it.  The owner is the node that has the VIP in layer 2.

The results fill the table of ports (`port_table.py`), and become steps of the output, each a `Finding`.  Most
failures here have the grade `possible`: a test shows only a `symptom`.  `crier why` then looks for a finding
of the cluster's checks that `explains` this symptom.

`location.doubt` is the reason why a failed test from this machine proves nothing, such as a router in
between; it is "" on the nodes' LAN.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

import msgspec

from crier.diagnosis.admission import Admissions
from crier.diagnosis.checks.return_path import find_asymmetry, find_interfaces
from crier.diagnosis.checks.vip.conflicts import explain_other_host
from crier.diagnosis.finding import Finding, Symptom, named, step
from crier.diagnosis.observer import find_addresses, find_skip_reason
from crier.diagnosis.scales import OUTCOME_OF_SEVERITY, Outcome
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.inspect.cluster import ClusterState
from crier.inspect.lan_document import ClientFlows, LanConnection
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy, shell, watch_arp, watch_packets
from crier.ops.text import format_age, format_ranges, some
from crier.policy.network_policy import is_within
from crier_cli.common.address_query import Answer
from crier_cli.why.client_location import ClientLocation
from crier_cli.why.port_table import PortRow, combine

THIS_MACHINE: Final = "this machine"
ANTI_SPOOFING: Final = "the switch or hypervisor drops packets from this address (anti-spoofing)"
LOCAL_CAUSES: Final = (
    f"an old MAC address, a route or a firewall on {THIS_MACHINE}",
    f"the node's route back to {THIS_MACHINE}",
)
IGNORES_ARP: Final = "/proc/sys/net/ipv4/conf/{}/drop_gratuitous_arp"
IGNORES_NDP: Final = "/proc/sys/net/ipv6/conf/{}/drop_unsolicited_na"
"""The sysctls with which Linux ignores gratuitous ARP and unsolicited neighbor advertisements."""
TestsBySender: TypeAlias = Mapping[str, Sequence[LanConnection]]
"""The speakers' test connections, by the node that sent them."""
ResultsBySender: TypeAlias = Mapping[str, LanConnection]
"""The test connections to one port of one node, by the node that sent them."""


@dataclass(frozen=True, slots=True)
class LocalProbe:
    """The test of one address from this machine."""

    address: str
    location: ClientLocation
    answer: Answer | None = None
    """The hosts that replied to its ARP or NDP requests; None if it sent none."""
    connections: tuple[LanConnection, ...] = ()
    ports_failing_in_kernel: frozenset[int] = frozenset()
    """The ports that have accepted SYNs in raw frames, but not the connections of this machine's kernel."""
    known_mac: str = ""
    """The entry for the address in this machine's neighbor table before the test; "" if there was none."""
    has_tested_close: bool = False
    """True if the test also closed connections, which shows whether packets pass after the handshake."""
    stalled_ports: frozenset[int] = frozenset()
    """The ports that have completed the handshake, but not acknowledged the packet after it."""

    @property
    def open_ports(self) -> set[int]:
        return {each.port for each in self.connections if 0 < each.sent == each.accepted}

    @property
    def closed_ports(self) -> set[int]:
        return {each.port for each in self.connections if each.sent and not each.accepted}

    @property
    def other_hosts(self) -> list[str]:
        """The MAC addresses that have replied to ARP or NDP, but belong to no node."""
        if self.answer is None:
            return []
        return [mac for mac, node in zip(self.answer.macs, self.answer.nodes, strict=True) if not node]


def drop_disproved(
    cluster: ClusterState, tests: TestsBySender, local: Iterable[LocalProbe]
) -> tuple[ClusterState, list[Finding]]:
    """Remove from the cluster state each failure of a node's connection to itself that clients do not have.

    A node's own connection to a VIP passes other rules than a packet from the LAN.  So its failure proves
    nothing if the same port of this node accepts all connections of another host.  Also return a step for
    each removal.
    """
    accepting = _find_accepting(tests, local)
    speakers, steps = list(cluster.speakers), []
    for index, speaker in enumerate(cluster.speakers):
        if speaker.why is None:
            continue
        kept, disproved = [], defaultdict[str, list[int]](list)
        for own_test in speaker.why.connections:
            if (
                own_test.error
                and own_test.protocol == "TCP"
                and (speaker.node, own_test.address, own_test.port) in accepting
            ):
                disproved[own_test.address].append(own_test.port)
            else:
                kept.append(own_test)
        for address, ports in disproved.items():
            text = f"{speaker.node} cannot connect to port {format_ranges(ports)} itself, but other hosts can"
            steps.append(step(StepName.PORT, "skipped", f"{address}: {text}"))
        speakers[index] = replace(speaker, why=msgspec.structs.replace(speaker.why, connections=tuple(kept)))
    return replace(cluster, speakers=tuple(speakers)), steps


def _find_accepting(tests: TestsBySender, local: Iterable[LocalProbe]) -> set[tuple[str, str, int]]:
    """Return each node, address and port that has accepted all connections of another host."""
    results = chain(*tests.values())
    found = {(each.node, each.address, each.port) for each in results if 0 < each.sent == each.accepted}
    for test in local:
        if test.answer and len(test.answer.nodes) == 1:  # otherwise it is unknown which host has accepted
            found.update((test.answer.nodes[0], test.address, port) for port in test.open_ports)
    return found


class Judgement(NamedTuple):
    """What the tests of one VIP have shown."""

    steps: list[Finding]
    rows: list[PortRow]
    replies: list[ClientFlows]
    """The flows of real clients which prove that a port works."""


class ClientPath:
    """Judges the tests of one VIP.  A failure counts only if the configuration admits the test's sender."""

    def __init__(self, cluster: ClusterState, service: Service, vip: VipLine) -> None:
        self._cluster, self._service, self._vip = cluster, service, vip
        self._admission = Admissions(cluster).of(service)
        """Says which source addresses the Service's policies may block."""
        self._rows: dict[tuple[str, int], PortRow] = {}
        """By protocol and port."""

    def judge(
        self, tests: TestsBySender, local: LocalProbe | None, clients: Mapping[str, Sequence[ClientFlows]]
    ) -> Judgement:
        """Return the steps, and a row for each port.  `clients`: the flows in each node's conntrack."""
        address, ports = self._vip.address, self._service.ports
        self._rows = {(each.protocol, each.port): PortRow(address, *each[:2]) for each in ports}
        self._judge_own_tests()
        replies = self._judge_clients(clients)
        steps = self._judge_other_nodes(tests, local)
        if local is not None:  # last, because the meaning of its failure depends on the other places
            steps += self._judge_this_machine(local)
        steps += _describe_replies(replies)
        return Judgement(steps, [row for _, row in sorted(self._rows.items())], replies)

    def _get_row(self, protocol: str, port: int) -> PortRow:
        """Return the row of a port.  The Service may have got the port after `crier` has read it."""
        return self._rows.get((protocol, port)) or PortRow(self._vip.address, protocol, port)

    def _judge_own_tests(self) -> None:
        """Enter the connections that the serving nodes have made to the VIP themselves."""
        outcomes = defaultdict[tuple[str, int], list[Outcome]](list)
        for speaker in self._cluster.speakers:
            for each in speaker.why.connections if speaker.why else ():
                if each.node or each.address != self._vip.address:
                    continue
                if each.error:
                    is_skipped = find_skip_reason(self._cluster, [self._admission], speaker.node, each)
                    outcomes[each.protocol, each.port].append("inconclusive" if is_skipped else "fail")
                elif each.protocol == "TCP":  # a datagram without an error shows nothing
                    outcomes[each.protocol, each.port].append("ok")
        for key, found in outcomes.items():
            self._rows[key] = replace(self._get_row(*key), serving_nodes=combine(found))

    def _judge_clients(self, clients: Mapping[str, Sequence[ClientFlows]]) -> list[ClientFlows]:
        """Enter the flows of real clients, and return those which prove that a port works.

        A UDP flow proves nothing if its reply takes an asymmetric return path: a router may have dropped it.
        """
        replies = []
        for node in sorted(self._vip.serving & clients.keys()):
            asymmetry = find_asymmetry(self._cluster, node, self._vip)
            # A gateway in `crier.dev/gateways` routes the replies back the way that the requests came.  Its
            # rules apply to every flow in conntrack, so with an active gateway these flows are symmetric.
            is_asymmetric = asymmetry is not None and not asymmetry.has_active_gateway
            for each in (each for each in clients[node] if each.address == self._vip.address):
                row = self._get_row(each.protocol, each.port)
                if each.replied <= each.unreplied:
                    row = replace(row, clients=row.clients or "inconclusive")
                elif not (each.protocol == "UDP" and each.is_routed and is_asymmetric):
                    row = replace(row, clients="ok")
                    replies.append(each)
                self._rows[each.protocol, each.port] = row
        return replies

    def _judge_other_nodes(self, tests: TestsBySender, local: LocalProbe | None) -> list[Finding]:
        """Enter the SYNs that nodes have sent over the LAN, and return their steps."""
        # For each tested node and port: the result of each sender.
        results = defaultdict[tuple[str, int], dict[str, LanConnection]](dict)
        for sender, connections in tests.items():
            for each in connections:
                if each.sent and each.address == self._vip.address:
                    results[each.node, each.port][sender] = each
        working: dict[tuple[str, int], ResultsBySender] = {}
        failures: list[tuple[int, Finding]] = []
        outcomes = defaultdict[int, list[Outcome]](list)
        for (node, port), by_sender in sorted(results.items()):
            if _has_successful_sender(by_sender):
                working[node, port] = by_sender
                outcomes[port].append("ok")
            else:
                failure = self._explain_failed_port(node, port, by_sender, local)
                failures.append((port, failure))
                outcomes[port].append(_read_outcome(failure))
        for port, found in outcomes.items():
            self._rows["TCP", port] = replace(self._get_row("TCP", port), other_nodes=combine(found))
        steps = [self._describe_working(working)] if working else []
        steps += self._merge_ports(failures)
        if results and (untested := some(sorted(self._vip.serving - {node for node, _ in results}))):
            text = f"{self._vip.address}: no connection went to {untested} over the LAN"
            steps.append(step(StepName.CLIENT, "skipped", text))
        return steps

    def _judge_this_machine(self, local: LocalProbe) -> list[Finding]:
        """Enter the connections of this machine, and return the steps of its tests."""
        failures: list[tuple[int, Finding]] = []
        for each in (each for each in local.connections if each.sent):
            row = replace(self._get_row("TCP", each.port), this_machine="ok")
            if each.accepted < each.sent:
                failure = self._explain_local_failure(each, local, row)
                failures.append((each.port, failure))
                row = replace(row, this_machine=_read_outcome(failure))
            self._rows["TCP", each.port] = row
        return [*self._list_local_steps(local), *self._merge_ports(failures)]

    def _merge_ports(self, failures: Iterable[tuple[int, Finding]]) -> Iterator[Finding]:
        """Yield one step for all ports that have failed alike, with the remedy for the first of them."""
        groups: dict[Finding, tuple[Finding, list[int]]] = {}
        for port, failure in failures:
            _, ports = groups.setdefault(replace(failure, remedy=Remedy()), (failure, []))
            ports.append(port)
        for first, ports in groups.values():
            yield replace(first, about=f"{self._vip.address} port {format_ranges(ports)}")

    def _describe_working(self, working_ports: Mapping[tuple[str, int], ResultsBySender]) -> Finding:
        nodes, ports = some(node for node, _ in working_ports), format_ranges(p for _, p in working_ports)
        senders = some(
            sorted(name for each in working_ports.values() for name in each if each[name].accepted)
        )
        text = f"port {ports} on {nodes} answers other nodes over the LAN (tried from {senders})"
        return step(StepName.CLIENT, "ok", f"{self._vip.address}: {text}")

    def _explain_failed_port(
        self, node: str, port: int, results: ResultsBySender, local: LocalProbe | None
    ) -> Finding:
        """Return the step for a port of a node that has not accepted all SYNs of any other node."""
        address = self._vip.address
        # A foreign host (`conflict`) or a second node (`several`) also replies to ARP or NDP for the VIP.
        # The SYNs went to the host that replied first, so their failure says nothing about this node.
        if self._vip.health in ("conflict", "several"):
            return step(StepName.CLIENT, "skipped", "the SYNs may have gone to another host")
        policies = {
            sender: self._admission.find_blocking_policy(find_addresses(self._cluster, sender), address)
            for sender in results
        }
        conclusive = {sender: each for sender, each in results.items() if not policies[sender]}
        if not conclusive:
            why = f"{some(policies.values())} may block the nodes"
            return step(StepName.CLIENT, "skipped", f"not tested from the nodes, because {why}")
        failure = _describe_failure(conclusive.values())
        text = f"{node} {failure} that come over the LAN from {some(sorted(conclusive))}"
        fault = self._make_port_failure(port, [node], conclusive.values(), text)
        if fault.severity == "warning":  # some SYNs pass, so no filter blocks the nodes
            return replace(
                fault, suspects=named("Node", *conclusive), symptom=fault.symptom | Symptom.CLIENTS_FAIL
            )
        # This machine reaches the only serving node from the LAN, so only the other nodes are blocked, and no
        # client.
        if local and port in local.open_ports and not local.location.doubt and self._vip.serving == {node}:
            text += f", but it answers {THIS_MACHINE}, which is a client"
            return step(StepName.CLIENT, "skipped", text)
        barrier = "a firewall or policy that admits clients, but no nodes"
        if local and port in local.closed_ports:
            barrier = "a firewall or policy"  # this machine is blocked, too
        return replace(fault, causes=("the node does not forward them", barrier, ANTI_SPOOFING))

    def _list_local_steps(self, local: LocalProbe) -> Iterator[Finding]:
        """Yield the steps for this machine's test, except for the ports that have failed."""
        if local.location.obstacle:
            yield _make_inconclusive_step(
                local.address, f"{THIS_MACHINE} has not tested it: {local.location.obstacle}"
            )
        if self._had_old_mac(local):
            yield self._explain_old_mac(local)
        if local.answer is not None:
            yield self._explain_resolution(local.answer, local.other_hosts, local.location)
        if local.open_ports:
            ports = format_ranges(local.open_ports)
            yield step(StepName.CLIENT, "ok", f"{local.address}: port {ports} answers {THIS_MACHINE}")

    def _had_old_mac(self, local: LocalProbe) -> bool:
        """Return whether this machine's neighbor table had another host than the one that has the address."""
        owner = self._cluster.hosts.get(self._vip.owner)
        if not local.known_mac or (owner and local.known_mac in {each.mac for each in owner.interfaces}):
            return False
        if local.answer and local.answer.macs:
            return local.known_mac not in local.answer.macs
        # No host has replied to ARP or NDP, so the entry cannot be compared.  It may be right, if an access
        # point does proxy ARP for the owner.  So count it as stale only if connections from the nodes' LAN
        # fail, too.
        return owner is not None and bool(local.closed_ports) and not local.location.doubt

    def _explain_old_mac(self, local: LocalProbe) -> Finding:
        """Return the finding for a stale neighbor entry: this machine has missed the gratuitous ARP of a
        failover.
        """
        hosts = self._cluster.hosts.items()
        former = [node for node, host in hosts if local.known_mac in {each.mac for each in host.interfaces}]
        who = some(former) or "a former owner"
        text = f"{THIS_MACHINE} still had the MAC address of {who} ({local.known_mac}) in its neighbor table"
        file = IGNORES_NDP if ":" in local.address else IGNORES_ARP
        interfaces = filter(None, ("all", local.location.interface))
        settings = shell("cat", *(file.format(each) for each in interfaces))
        return Finding(
            "error",
            f"{text}, so it has missed the move to {self._vip.owner or 'another node'}",
            Remedy("see whether it ignores gratuitous ARP; then each failover fails for it", settings),
            grade="possible",
            about=local.address,
            evidence="the query of this test may have corrected the entry" if local.answer else "",
            causes=("it ignores gratuitous ARP or NDP", "a switch filters them", "a static entry"),
            check=StepName.LAN,
        )

    def _explain_stall(self, result: LanConnection, location: ClientLocation) -> Finding:
        """Return the finding for connections that get no reply after their handshake."""
        serving = sorted(self._vip.serving)
        count = f"{result.sent - result.accepted} of {result.sent} connections"
        text = f"it answers the handshake of {THIS_MACHINE}, but no packet after it ({count})"
        fault = replace(self._make_port_failure(result.port, serving, [result], text), symptom=Symptom.NONE)
        hosts = self._cluster.hosts
        nodes_in_subnet = [
            n for n in serving if n in hosts and find_interfaces(hosts[n].routes, [location.source])
        ]
        if not (location.gateway and nodes_in_subnet):
            return replace(fault, causes=("a stateful firewall that sees only one direction",))
        return replace(
            fault,
            evidence=f"the SYN went to the router {location.gateway}, and the reply came straight from "
            f"{some(nodes_in_subnet)}, in the subnet of {THIS_MACHINE}",
            causes=("the router is a stateful firewall, and drops what it sees in only one direction",),
        )

    def _explain_local_failure(self, result: LanConnection, local: LocalProbe, row: PortRow) -> Finding:
        """Return the step for a port that has not accepted all connections of this machine.

        `row` has the port's outcomes at the other places.
        """
        location = local.location
        if result.port in local.stalled_ports:
            return self._explain_stall(result, location)
        text = f"it {_describe_failure([result])} from {THIS_MACHINE}"
        fault = self._make_port_failure(result.port, sorted(self._vip.serving), [result], text)
        fault = replace(fault, symptom=Symptom.CLIENTS_FAIL | fault.symptom)
        if result.accepted:
            return self._add_kernel_evidence(fault, result, local)
        if policy := self._admission.find_blocking_policy([location.source], result.address):
            return _make_inconclusive_failure(f"{policy} may block it")
        # A connection to any port of the address shows that the routes work.
        doubt = "" if any(each.accepted for each in local.connections) else location.doubt
        if doubt and (nodes := self._find_without_route(location.source)):
            return self._explain_no_route_back(fault, nodes, location.source)
        others = "other clients" if row.serves_clients else "other nodes" if row.other_nodes == "ok" else ""
        evidence = f"{others} get replies, so the fault lies between {THIS_MACHINE} and the LAN"
        # The SYNs of nodes pass no router, so they do not show that any client can have a route.
        if doubt and not row.serves_clients:
            return _make_inconclusive_failure(f"{evidence}; {doubt}" if others else doubt)
        if others:
            causes = [] if row.serves_clients else ["a firewall that admits only the cluster"]
            causes += [f"a firewall or route of the router {location.gateway}"] if location.gateway else []
            fault = replace(
                fault, symptom=Symptom.CLIENTS_FAIL, evidence=evidence, causes=(*causes, *LOCAL_CAUSES)
            )
        return self._add_kernel_evidence(fault, result, local)

    def _add_kernel_evidence(self, fault: Finding, result: LanConnection, local: LocalProbe) -> Finding:
        """Add to a failure that raw frames have passed, if they have."""
        if result.port not in local.ports_failing_in_kernel:
            return fault
        words = "see to which MAC address, and from which address, its packets go"
        next_step = watch_packets(words, THIS_MACHINE, "host", result.address)
        evidence = fault.evidence, "it answers frames that bypass the kernel of this machine"
        return replace(
            fault, remedy=next_step, evidence="; ".join(filter(None, evidence)), causes=LOCAL_CAUSES
        )

    def _find_without_route(self, client: str) -> list[str]:
        """Return the nodes that serve the address, but have no route to a client in their main table."""
        tables = {node: host.routes for node, host in self._cluster.hosts.items() if host.routes}
        return [
            node
            for node in sorted(self._vip.serving & tables.keys())
            if client and not is_within(client, [route.network for route in tables[node]])
        ]

    def _explain_no_route_back(self, fault: Finding, nodes: Sequence[str], client: str) -> Finding:
        """Add to a failure that the nodes lack a route back to this machine.

        That is only a guess: a router may translate the source address, and a node may have more routing
        tables.
        """
        return replace(
            fault,
            severity="warning",
            evidence=f"the main routing table of {some(nodes)} has no route back to {client}",
            remedy=Remedy(f"ask the kernel for one; on {nodes[0]}", shell("ip", "route", "get", client)),
            check=StepName.LAN,
            explains=Symptom.CLIENTS_FAIL,
        )

    def _explain_resolution(
        self, resolution: Answer, foreign_macs: Sequence[str], location: ClientLocation
    ) -> Finding:
        """Return the step that says which nodes or foreign hosts reply to this machine's ARP or NDP
        requests.
        """
        address, nodes = resolution.address, sorted(set(filter(None, resolution.nodes)))
        if resolution.problem:
            return step(StepName.LAN, "skipped", f"{address}: {resolution.problem}")
        if foreign_macs and self._cluster.arp_proxies >= set(foreign_macs):
            return step(
                StepName.LAN,
                "ok",
                f"{address}: a router ({some(foreign_macs)}) answers {THIS_MACHINE} by local proxy ARP",
            )
        if nodes and foreign_macs:
            cluster = self._cluster
            cause = explain_other_host(
                foreign_macs[0], address, cluster.routers, cluster.nodes_without_speaker, cluster.namespace
            )
            text = f"{some(nodes)} and {cause.about}, which has no speaker, both answer {THIS_MACHINE}"
            return replace(cause, check=StepName.LAN, about=address, text=text)
        if len(nodes) == 1:
            return step(
                StepName.LAN, "ok", f"{address}: {nodes[0]} ({some(resolution.macs)}) answers {THIS_MACHINE}"
            )
        # The MAC addresses of nodes are unknown if their speakers have not responded to `crier`.
        is_node_lan = not location.doubt and not self._vip.is_only_routed
        if nodes or (len(foreign_macs) > 1 and is_node_lan):
            next_step = Remedy("run all checks", shell("crier", "doctor"))
            who = "nodes" if nodes else "hosts"
            text = f"{address}: several {who} answer {THIS_MACHINE}: {some(nodes or foreign_macs)}"
            return Finding(
                "error",
                text,
                next_step,
                grade="possible",
                check=StepName.LAN,
                symptom=Symptom.SECOND_RESPONDER,
            )
        return (
            self._explain_other_hosts(foreign_macs, location)
            if foreign_macs
            else self._explain_no_arp_reply(location)
        )

    def _explain_other_hosts(self, macs: Sequence[str], location: ClientLocation) -> Finding:
        """Return the step if only MAC addresses of no known node reply."""
        vip = self._vip
        text = f"{vip.address}: {some(macs)} answers {THIS_MACHINE}"
        # The host is a router, or an owner whose speaker has not reported its MAC addresses.
        if vip.is_only_routed or vip.owner not in {"", *self._cluster.hosts}:
            return step(StepName.LAN, "ok", text)
        causes = ["another host has the address", "a router or access point does proxy ARP"]
        return Finding(
            "warning",
            f"{text}, and is not a node",
            self._capture_arp(),
            grade="possible",
            causes=("this machine is on another LAN", *causes) if location.doubt else tuple(causes),
            check=StepName.LAN,
            symptom=Symptom.ADDRESS_CONFLICT,
        )

    def _explain_no_arp_reply(self, location: ClientLocation) -> Finding:
        """Return the step if no host replies to ARP or NDP."""
        text = f"no host answers {THIS_MACHINE}"
        if location.doubt:
            return _make_inconclusive_step(self._vip.address, f"{text}; {location.doubt}")
        # `seen` is the speakers' evidence that the VIP works, so then the fault is near this machine.
        causes = ("a VLAN or filter between this machine and the nodes",) if self._vip.seen else ()
        next_step = self._capture_arp()
        return Finding(
            "error",
            text,
            next_step,
            grade="possible",
            about=self._vip.address,
            causes=causes,
            check=StepName.LAN,
            symptom=Symptom.NO_ARP_REPLY,
        )

    def _capture_arp(self) -> Remedy:
        return watch_arp("see whether its requests arrive", self._vip.owner or "a node", self._vip.address)

    def _make_port_failure(
        self, port: int, nodes: Sequence[str], results: Iterable[LanConnection], text: str
    ) -> Finding:
        """Return the finding about failed connections: an error if all have failed, and else a warning.

        `_merge_ports` adds its heading.
        """
        address = self._vip.address
        condition = "host", address, "and", "port", str(port)
        return Finding(
            "warning" if any(each.accepted for each in results) else "error",
            text,
            watch_packets("see where the packets are dropped", some(nodes) or "a node", *condition),
            named("Node", *nodes),
            grade="possible",
            check=StepName.CLIENT,
            symptom=Symptom.PORT_FAILS,
        )


def _describe_replies(replies: Sequence[ClientFlows]) -> Iterator[Finding]:
    """Yield a step for each protocol on which real clients of one address have got replies."""
    for protocol in sorted({each.protocol for each in replies}):
        flows = [each for each in replies if each.protocol == protocol]
        replied, age = sum(each.replied for each in flows), min(each.age for each in flows)
        count = f"{replied} of {replied + sum(each.unreplied for each in flows)} flows"
        ports = format_ranges(each.port for each in flows)
        text = f"{protocol} port {ports} replied to clients {format_age(age)} ({count})"
        yield step(StepName.REPLIES, "ok", f"{flows[0].address}: {text}")


def _read_outcome(failure: Finding) -> Outcome:
    """Return the outcome of a port that has this step.  Only a `CLIENT` step reports a fault of the port."""
    return OUTCOME_OF_SEVERITY[failure.severity] if failure.check == StepName.CLIENT else "inconclusive"


def _make_inconclusive_failure(doubt: str) -> Finding:
    """Return the step for a port to which this machine gets no connection, although clients may."""
    return step(StepName.HERE, "warning", f"{THIS_MACHINE} gets no connection; {doubt}", grade="possible")


def _make_inconclusive_step(address: str, text: str) -> Finding:
    return Finding("skipped", text, about=address, check=StepName.HERE)


def _has_successful_sender(results: ResultsBySender) -> bool:
    """Return whether all SYNs of at least one sender were accepted.  Then a failing sender is at fault
    itself.
    """
    return any(each.accepted == each.sent for each in results.values())


def _describe_failure(results: Collection[LanConnection]) -> str:
    if accepted := sum(each.accepted for each in results):
        return f"accepts only {accepted} of {sum(each.sent for each in results)} connections"
    return "refuses connections" if any(each.refused for each in results) else "answers no connections"
