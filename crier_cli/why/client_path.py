"""Fills the table of ports of `crier why` with the results of all tests of one VIP.  Does no I/O.

Each row is one port, and has an outcome for each of four places:

- the serving nodes, which get the VIP's packets, have connected to the VIP themselves;
- real clients have made attempts, which these nodes count;
- other nodes have sent TCP SYNs over the LAN to the serving nodes;
- this machine, on which `crier` runs, has resolved the VIP by ARP or NDP, and connected to it.

Speakers report the first three.  Say node-1 serves the VIP, and accepts all SYNs of node-2 for port
80, but this machine is behind a router, and gets no connection.  The row then has `ok` for other nodes, and
`inconclusive` for this machine.  On the nodes' LAN, that would be `fail`, or `partial` if some connections
worked.  The results also become *steps*, the lines of the output.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

import msgspec

from crier.diagnosis.admission import Admissions
from crier.diagnosis.checks.client.arp import THIS_MACHINE, check_neighbor_entry, judge_replies
from crier.diagnosis.checks.client.connections import (
    FailureExplainer,
    check_bypassed_router,
    check_stalled_clients,
)
from crier.diagnosis.checks.client.next_hop import judge_next_hop
from crier.diagnosis.checks.return_path import find_asymmetry
from crier.diagnosis.checks.vip.clients import describe_counts, explain_failing_clients
from crier.diagnosis.finding import Finding, step_finding
from crier.diagnosis.observer import find_skip_reason, read_clients
from crier.diagnosis.scales import OUTCOME_OF_SEVERITY, PortOutcome
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.documents.lan_document import LanConnection
from crier.documents.port_clients import PARTIAL, ROUTED, SERVED, UNREPLIED, PortClients
from crier.documents.speaker_documents import Connection
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import LocalProbe
from crier.kube.model.service import Service
from crier.ops.remedies import Remedy
from crier.ops.text import format_age, format_ranges, short_list
from crier_cli.why.port_table import PortRow, combine

MAX_FAULT_AGE: Final = 3
"""Seconds after which the last failure of a client may predate a test that has just succeeded."""
MAX_CLIENT_STEPS: Final = 3
"""Largest number of ports and nodes of one VIP whose failing clients get a step.  The table has all ports."""
TestsBySender: TypeAlias = Mapping[str, Sequence[LanConnection]]
"""The speakers' test connections, by the node that sent them."""
ResultsBySender: TypeAlias = Mapping[str, LanConnection]
"""The test connections to one port of one node, by the node that sent them."""


def drop_disproved(
    cluster: ClusterState, service: Service, tests: TestsBySender, local: Sequence[LocalProbe]
) -> tuple[ClusterState, list[Finding]]:
    """Remove the failures of a node's own connections to a VIP, if other hosts reach the port there.

    For example, node-1 cannot connect to 192.0.2.10:80, but accepts all SYNs of node-2 for it.  A node's own
    connection passes other rules than a packet from the LAN, so clients are not affected.  Return the cluster
    without such failures, and a `skipped` step for each.

    Unless kube-proxy forwards to the Service's pods, the same goes for a port none of whose endpoints
    replies to the node.  They may be placeholders, or admit only a proxy.
    """
    accepting = _find_accepting(tests, local)
    speakers, steps = list(cluster.speakers), []
    for index, speaker in enumerate(cluster.speakers):
        if speaker.why is None:
            continue
        kept, disproved = [], defaultdict[str, list[int]](list)
        own_tests: Sequence[Connection] = speaker.why.connections
        if not (cluster.has_kube_proxy and service.selector):
            own_tests = _drop_unused_endpoints(own_tests, _find_flawless_ports(speaker.node, tests, local))
        for own_test in own_tests:
            accepts_other_hosts = (speaker.node, own_test.address, own_test.port) in accepting
            if own_test.error and own_test.protocol == "TCP" and accepts_other_hosts:
                disproved[own_test.address].append(own_test.port)
            else:
                kept.append(own_test)
        for address, ports in disproved.items():
            text = f"{speaker.node} cannot connect to port {format_ranges(ports)} itself, but other hosts can"
            steps.append(step_finding(StepName.PORT, "skipped", f"{address}: {text}"))
        speakers[index] = replace(speaker, why=msgspec.structs.replace(speaker.why, connections=tuple(kept)))
    return replace(cluster, speakers=tuple(speakers)), steps


def _find_flawless_ports(node: str, tests: TestsBySender, local: Iterable[LocalProbe]) -> set[int]:
    """Return the TCP ports that have accepted every connection of this machine, and of peers to `node`."""
    results = [each for each in chain(*tests.values()) if each.node == node]
    results += [each for probe in local for each in probe.connections]
    failing = {each.port for each in results if each.accepted < each.sent}
    return {each.port for each in results if each.accepted} - failing


def _drop_unused_endpoints(own_tests: Sequence[Connection], flawless_ports: set[int]) -> list[Connection]:
    to_pods = [each for each in own_tests if each.is_to_pod and each.protocol == "TCP"]
    served_otherwise = flawless_ports - {each.service_port for each in to_pods if not each.error}
    return [each for each in own_tests if each not in to_pods or each.service_port not in served_otherwise]


def _find_accepting(tests: TestsBySender, local: Iterable[LocalProbe]) -> set[tuple[str, str, int]]:
    """Return each node, address and port that has accepted all connections of another host."""
    results = chain(*tests.values())
    accepting = {(each.node, each.address, each.port) for each in results if 0 < each.sent == each.accepted}
    for test in local:
        # `answer.nodes` have replied to ARP or NDP.  With several, it is unknown which one has accepted.
        if test.answer and len(test.answer.nodes) == 1:
            accepting.update((test.answer.nodes[0], test.address, port) for port in test.open_ports)
    return accepting


class PortResults(NamedTuple):
    """What the tests of one VIP have shown."""

    steps: list[Finding]
    rows: list[PortRow]
    replies: list[PortClients]
    """The reports about real clients which prove that a port works."""


class ClientPath:
    """Judges the tests of one VIP.  A failure counts only if the configuration admits the test's sender."""

    def __init__(self, cluster: ClusterState, service: Service, vip: VipLine) -> None:
        self._cluster, self._service, self._vip = cluster, service, vip
        self._admission = Admissions(cluster).for_service(service)
        """Says which source addresses the Service's policies may block."""
        self._explainer = FailureExplainer(cluster, vip, self._admission)
        self._rows: dict[tuple[str, int], PortRow] = {}

    def judge(self, tests: TestsBySender, local: LocalProbe | None) -> PortResults:
        """Return the steps, and a row for each port."""
        address, ports = self._vip.address, self._service.ports
        self._rows = {
            (each.protocol, each.port): PortRow(address, each.protocol, each.port) for each in ports
        }
        self._judge_own_tests()
        clients = list(self._list_clients())
        replies = [each for _, each in clients if each.state == SERVED and each.served]
        for each in replies:
            self._enter_clients(each, "ok")
        steps = self._judge_other_nodes(tests, local)
        if local is not None:  # last, because the meaning of its failure depends on the other places
            steps += self._judge_this_machine(local)
        steps += _describe_replies(replies)
        steps += self._judge_failing_clients(clients)
        steps += check_stalled_clients(self._vip, [each for _, each in clients])
        return PortResults(steps, [row for _, row in sorted(self._rows.items())], replies)

    def _get_row(self, protocol: str, port: int) -> PortRow:
        """Return the row of a port.  The Service may have got the port after `crier` has read it."""
        return self._rows.get((protocol, port)) or PortRow(self._vip.address, protocol, port)

    def _judge_own_tests(self) -> None:
        """Enter the connections that the serving nodes have made to the VIP, and the failed ones to pods."""
        outcomes = defaultdict[tuple[str, int], list[PortOutcome]](list)
        for speaker in self._cluster.speakers:
            for test in speaker.why.connections if speaker.why else ():
                if not self._counts_for_vip(test):
                    continue
                port = test.protocol, test.service_port or test.port
                if test.error:
                    # Clients may work if a policy blocks only nodes, or a plugin replaces kube-proxy.
                    is_skipped = find_skip_reason(self._cluster, [self._admission], speaker.node, test)
                    outcomes[port].append("inconclusive" if is_skipped else "fail")
                elif test.protocol == "TCP":  # a datagram without an error shows nothing
                    outcomes[port].append("ok")
        for key, port_outcomes in outcomes.items():
            self._rows[key] = replace(self._get_row(*key), serving_nodes=combine(port_outcomes))

    def _counts_for_vip(self, test: Connection) -> bool:
        """Return whether a node's test went to the VIP, or has failed at a pod of the VIP's IP family."""
        if not test.is_to_pod:
            return test.address == self._vip.address
        return bool(test.error) and (":" in test.address) == (":" in self._vip.address)

    def _list_clients(self) -> Iterator[tuple[str, PortClients]]:
        """Yield what each serving node has counted on the Service's ports.

        A UDP reply proves nothing if it takes an asymmetric return path: a router may have dropped it.
        """
        by_node = read_clients(self._cluster).get(self._vip.address, {})
        for node in sorted(self._vip.serving_nodes & by_node.keys()):
            asymmetry = find_asymmetry(self._cluster, node, self._vip)
            # Replies leave by another interface than the requests came in, unless a gateway in the pool's
            # annotation `crier.dev/gateways` routes them back the same way.
            is_asymmetric = asymmetry is not None and not asymmetry.has_active_gateway
            for each in (each for each in by_node[node] if (each.protocol, each.port) in self._rows):
                unproven = {ROUTED} if is_asymmetric and each.protocol == "UDP" else set()
                yield node, msgspec.structs.replace(each, served=tuple({*each.served} - unproven))

    def _enter_clients(self, clients: PortClients, outcome: PortOutcome) -> None:
        row = self._get_row(clients.protocol, clients.port)
        self._rows[clients.protocol, clients.port] = replace(row, clients=combine((row.clients, outcome)))

    def _judge_failing_clients(self, clients: Iterable[tuple[str, PortClients]]) -> list[Finding]:
        """Enter the ports whose clients get no reply, and return their steps.  The tests must be entered."""
        steps, range_ports = [], self._service.range_ports
        for node, each in clients:
            is_unreplied_udp = (each.protocol, each.state) == ("UDP", UNREPLIED)
            is_closed = is_unreplied_udp and each.refusals and ("UDP", each.port) not in range_ports
            if each.is_faulty or is_closed:
                is_silent = self._cluster.speaker_reports[node].may_not_forward
                step = explain_failing_clients(node, each, self._service.key, blames_node=is_silent)
                step = replace(step, check=StepName.REPLIES)
                if self._is_fault(each):
                    self._enter_clients(each, "partial" if each.state == PARTIAL else "fail")
                    steps.append(step)
                else:
                    self._enter_clients(each, "inconclusive")
                    steps.append(replace(step, severity="warning"))
            elif is_unreplied_udp:  # some applications send no reply
                self._enter_clients(each, "inconclusive")
                text = f"{each.address}: at UDP port {each.port}, {describe_counts([each])}"
                steps.append(step_finding(StepName.REPLIES, "skipped", text))
        steps.sort(key=lambda step: (step.severity != "error", not step.is_problem))
        return steps[:MAX_CLIENT_STEPS]

    def _is_fault(self, clients: PortClients) -> bool:
        """Return False for failures that a policy may intend, or that a newer test contradicts."""
        row = self._get_row(clients.protocol, clients.port)
        if clients.refusals:
            return clients.age <= MAX_FAULT_AGE or "ok" not in (row.this_machine, row.other_nodes)
        return {"ok", "inconclusive"}.isdisjoint((row.this_machine, row.other_nodes, row.serving_nodes))

    def _judge_other_nodes(self, tests: TestsBySender, local: LocalProbe | None) -> list[Finding]:
        """Enter the SYNs that nodes have sent over the LAN, and return their steps.

        `combine` gives `partial` if the tested nodes' outcomes differ, apart from inconclusive ones.
        """
        # For each tested node and port: the result of each sender.
        results = defaultdict[tuple[str, int], dict[str, LanConnection]](dict)
        for sender, connections in tests.items():
            for result in connections:
                if result.sent and result.address == self._vip.address:
                    results[result.node, result.port][sender] = result
        working: dict[tuple[str, int], ResultsBySender] = {}
        failures: list[tuple[int, Finding]] = []
        outcomes = defaultdict[int, list[PortOutcome]](list)
        for (node, port), by_sender in sorted(results.items()):
            if _has_successful_sender(by_sender):
                working[node, port] = by_sender
                outcomes[port].append("ok")
            else:
                failure = self._explainer.explain_from_nodes(node, port, by_sender, local)
                failures.append((port, failure))
                outcomes[port].append(_read_outcome(failure))
        for port, port_outcomes in outcomes.items():
            self._rows["TCP", port] = replace(self._get_row("TCP", port), other_nodes=combine(port_outcomes))
        steps = [self._describe_working(working)] if working else []
        steps += self._merge_ports(failures)
        untested = short_list(sorted(self._vip.serving_nodes - {node for node, _ in results}))
        if results and untested:
            text = f"{self._vip.address}: no connection went to {untested} over the LAN"
            steps.append(step_finding(StepName.CLIENT, "skipped", text))
        return steps

    def _judge_this_machine(self, local: LocalProbe) -> list[Finding]:
        failures: list[tuple[int, Finding]] = []
        hop = judge_next_hop(self._cluster, self._service, self._vip, local)
        if hop and hop.severity == "error":  # it explains all ports, also those that were not tested
            self._rows = {key: replace(row, this_machine="fail") for key, row in self._rows.items()}
            return [hop]
        for result in (result for result in local.connections if result.sent):
            row = replace(self._get_row("TCP", result.port), this_machine="ok")
            if result.accepted < result.sent:
                failure = self._explainer.explain_from_this_machine(
                    result, local, serves_clients=row.serves_clients, serves_nodes=row.other_nodes == "ok"
                )
                failures.append((result.port, failure))
                row = replace(row, this_machine=_read_outcome(failure))
            self._rows["TCP", result.port] = row
        return [*self._list_local_steps(local), *filter(None, [hop]), *self._merge_ports(failures)]

    def _merge_ports(self, failures: Iterable[tuple[int, Finding]]) -> Iterator[Finding]:
        """Yield one step for all ports that have failed alike, with the remedy for the first of them."""
        groups: dict[Finding, tuple[Finding, list[int]]] = {}
        for port, failure in failures:
            _, ports = groups.setdefault(replace(failure, remedy=Remedy()), (failure, []))
            ports.append(port)
        for first, ports in groups.values():
            about = f"{self._vip.address} port {format_ranges(ports)}"
            yield replace(first, about=about, scope=frozenset({self._vip.address}), ports=frozenset(ports))

    def _describe_working(self, working_ports: Mapping[tuple[str, int], ResultsBySender]) -> Finding:
        """Return the step for the ports that accept the SYNs of other nodes.  The keys are node and port."""
        nodes = short_list(node for node, _ in working_ports)
        ports = format_ranges(port for _, port in working_ports)
        results = chain.from_iterable(by_sender.items() for by_sender in working_ports.values())
        senders = short_list(sorted(sender for sender, result in results if result.accepted))
        text = f"port {ports} on {nodes} answers other nodes over the LAN (tried from {senders})"
        return step_finding(StepName.CLIENT, "ok", f"{self._vip.address}: {text}")

    def _list_local_steps(self, local: LocalProbe) -> Iterator[Finding]:
        """Yield the steps for this machine's test, except for the ports that have failed."""
        if local.location.obstacle:  # why this machine could send no test
            text = f"{THIS_MACHINE} has not tested it: {local.location.obstacle}"
            yield Finding("skipped", text, about=local.address, check=StepName.HERE)
        if not self._vip.is_announced_elsewhere:
            yield from check_neighbor_entry(self._cluster, self._vip, local)
            if local.answer is not None:
                yield judge_replies(self._cluster, self._vip, local.answer, local.location)
        yield from check_bypassed_router(self._cluster, self._vip, local)
        if local.open_ports:
            ports = format_ranges(local.open_ports)
            yield step_finding(StepName.CLIENT, "ok", f"{local.address}: port {ports} answers {THIS_MACHINE}")


def _describe_replies(replies: Sequence[PortClients]) -> Iterator[Finding]:
    """Yield a step for each protocol on which real clients of one address have got replies."""
    for protocol in sorted({each.protocol for each in replies}):
        served = [each for each in replies if each.protocol == protocol]
        ports, age = format_ranges(each.port for each in served), min(each.age for each in served)
        text = f"{served[0].address}: {protocol} port {ports} replied to clients {format_age(age)}"
        if any(each.attempts for each in served):
            text += f"; {describe_counts(served)}"
        yield step_finding(StepName.REPLIES, "ok", text)


def _read_outcome(failure: Finding) -> PortOutcome:
    """Return the outcome of a port, from the step that explains its failed connections.

    The step has the name `CLIENT` if the test has stood for a real client.  It is named `HERE` or `LAN` if
    this machine may just be blocked or lack a route, which says nothing about the port.
    """
    return OUTCOME_OF_SEVERITY[failure.severity] if failure.check == StepName.CLIENT else "inconclusive"


def _has_successful_sender(results: ResultsBySender) -> bool:
    """Return whether all SYNs of one sender were accepted.  Then other senders fail by their own fault."""
    return any(each.accepted == each.sent for each in results.values())
