"""Judges the results of `crier verify`, an end-to-end test with one Service for each pool.  Does no I/O.

Each `check_...` function returns one line of the output.  The inputs are the reports of the test's client
pods, one on each node, and the explanation that `crier why` would give for a test Service.  A client connects
to the Service's VIP through its node's kernel, and with raw frames over the LAN.  The owner is the node that
has a VIP in layer 2.

`step_finding` makes such a line.  A finding's `grade` says how sure its cause is: `seen` (it was observed),
`follows` (the configuration proves it) or `possible` (only a symptom was observed).  With balancing
(`--balance`), several nodes serve a VIP, and a node's `share` is its part of the connections.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from crier.diagnosis.checks.gossip import members
from crier.diagnosis.checks.persistence import balancing
from crier.diagnosis.checks.programs import speakers
from crier.diagnosis.checks.survey import Survey
from crier.diagnosis.finding import Finding, step_finding
from crier.diagnosis.step_names import StepName
from crier.documents.speaker_documents import BgpPlacement
from crier.inspect.cluster import ClusterState
from crier.ops.remedies import DOCTOR_COMMAND, Remedy, format_command, tcpdump_remedy
from crier.ops.text import short_list
from crier_cli.drain.routes import Announcements
from crier_cli.verify.objects import BACKEND_PORT, Target
from crier_cli.verify.reports import Report, VipReport
from crier_cli.why.explanation import Explanation

GUIDE: Final = "docs/operate/troubleshooting.md"
CLUSTER_POLICY: Final = "a policy of the network plugin for the whole cluster"
NO_REPORT: Final = VipReport(error="no report")


@dataclass(frozen=True, slots=True)
class Client:
    """A client on one node, and the reports in its log, oldest first."""

    node: str
    reports: tuple[Report, ...] = ()
    error: str = ""
    """Why there is no report."""

    def last(self, address: str) -> VipReport:
        return self.reports[-1].vips.get(address, NO_REPORT) if self.reports else NO_REPORT

    @property
    def sends_arp(self) -> bool:
        """True if the client also tests over the LAN, with ARP or NDP and raw SYNs."""
        return bool(self.reports) and not self.reports[-1].lan_error


@dataclass(frozen=True, slots=True)
class CheckedVip:
    """A Service of the test and the address that it got."""

    target: Target
    address: str
    seconds: float
    """Time until the Service had the address."""

    def __str__(self) -> str:
        return f"{self.address} ({self.target})"


def check_speakers(cluster: ClusterState) -> Iterator[Finding]:
    """Check that each speaker responds and reaches all others, and that balancing works if it is on."""
    # `crier status` reports no fault for a speaker that is restarting or has just started.  This test must
    # prove that all speakers work, so such a speaker is an error here.
    survey = Survey(cluster)
    # `speakers` and `members` are checks of `crier doctor`, for the pods and for their gossip.
    problems = [each for rule in (speakers, members) for each in rule.run(survey) if each.is_problem]
    not_joined = [node.name for node in survey.nodes if node.speaker and not node.is_reached_by_all]
    if not_joined and not problems:
        text = f"the speaker on {short_list(not_joined)} has not joined the others"
        problems = [
            Finding("error", text, Remedy("look again in a minute", DOCTOR_COMMAND), grade="possible")
        ]
    yield from (replace(each, severity="error", check=StepName.SPEAKERS) for each in problems)
    if not problems:
        yield step_finding(
            StepName.SPEAKERS, "ok", f"all {len(survey.cluster.speaker_reports)} answer and reach each other"
        )
    yield from (each for each in balancing.run(survey) if each.is_problem)


def check_coverage(tested: Sequence[Target], named_pools: Iterable[str]) -> Iterator[Finding]:
    """Fail a run that has no Service at all, or none in a pool that --pool names."""
    missing = sorted(set(named_pools) - {target.pool for target in tested})
    if missing or not tested:
        text = f"no address of pool {short_list(missing)} was tested" if missing else "no address was tested"
        advice = "see the skipped checks; a policy must exempt the namespaces crier-verify-*"
        yield step_finding(StepName.ADDRESS, "error", text, Remedy(advice), grade="seen")


def check_allocation(vip: CheckedVip, explanation: Explanation | None) -> Finding:
    """Check that a test Service has got its VIP."""
    if vip.address:
        return step_finding(StepName.ADDRESS, "ok", f"{vip} after {vip.seconds:.1f} s")
    text = f"{vip.target}: no address within {vip.seconds:.0f} s{_reason(explanation)}"
    if explanation is None:
        return step_finding(
            StepName.ADDRESS, "error", text, Remedy("run all checks", DOCTOR_COMMAND), grade="possible"
        )
    return step_finding(
        StepName.ADDRESS, "error", text, explanation.fix, grade=explanation.grade or "possible"
    )


def check_announcement(vip: CheckedVip, explanation: Explanation) -> Finding:
    """Check that one node responds to ARP or NDP for the VIP, or that nodes announce it by BGP."""
    if not explanation.healthy:
        text = f"{vip}{_reason(explanation)}"
        return step_finding(
            StepName.ANNOUNCEMENT, "error", text, explanation.fix, grade=explanation.grade or "possible"
        )
    if note := next((each.note for each in explanation.vips if each.is_announced_elsewhere), ""):
        return step_finding(StepName.ANNOUNCEMENT, "skipped", f"{vip}: {note}")
    if is_in_layer2(explanation):
        return step_finding(StepName.ANNOUNCEMENT, "ok", f"{vip}: {explanation.owner} answers")
    return step_finding(StepName.ANNOUNCEMENT, "ok", f"{vip}: announced by BGP only")


def is_in_layer2(explanation: Explanation) -> bool:
    return any(each.step == StepName.LAYER2 and each.state == "ok" for each in explanation.steps)


def _reason(explanation: Explanation | None) -> str:
    failed = [each for each in explanation.steps if each.state == "fail"] if explanation else []
    return f": {failed[0].step}: {failed[0].text}" if failed else ""


def check_clients(clients: Sequence[Client]) -> Iterator[Finding]:
    """Report the nodes whose client pod has written no report."""
    for client in clients:
        if not client.reports:
            text = f"the test's pod on {client.node} does not run: {client.error}"
            next_step = Remedy(
                "check the node and its kubelet", format_command("kubectl", "describe", "node", client.node)
            )
            yield step_finding(StepName.NODES, "error", text, next_step, grade="possible")


def check_backend(reason: str) -> Finding:
    """Report that the test's own server does not run, with the reason that Kubernetes gives."""
    text = f"the server of the test does not run: {reason}"
    advice = "remove this reason; the server is a normal pod with the image of the speakers"
    return step_finding(StepName.NODES, "error", text, Remedy(advice), grade="seen")


def check_service(vip: CheckedVip, clients: Sequence[Client]) -> Finding:
    """Check that programs on all nodes can connect to the VIP."""
    clients = [client for client in clients if client.reports]
    errors = {client.node: error for client in clients if (error := client.last(vip.address).error)}
    if errors:
        text = f"{vip}: no connection from {short_list(errors)}: {next(iter(errors.values()))}"
        causes = CLUSTER_POLICY, "the pod network", "the node has no rule for the Service"
        next_step = tcpdump_remedy(
            "see where the packets are dropped", next(iter(errors)), "port", str(BACKEND_PORT)
        )
        return Finding("error", text, next_step, grade="possible", causes=causes, check=StepName.SERVICE)
    if not clients:
        return step_finding(StepName.SERVICE, "skipped", f"{vip}: no node could be asked")
    return step_finding(StepName.SERVICE, "ok", f"{vip}: answers on all {len(clients)} nodes")


def check_lan(vip: CheckedVip, clients: Sequence[Client], owner: str) -> Finding:
    """Check that exactly one host replies to ARP or NDP for the VIP, and that it accepts connections.

    The owner's own client is left out, because a node does not receive its own frames.
    """
    lan_clients = [client for client in clients if client.node != owner and client.sends_arp]
    if not lan_clients:
        errors = [client.reports[-1].lan_error for client in clients if client.reports]
        reason = next(filter(None, errors), "there is no second node")
        remedy = Remedy("ask from another host", format_command("crier", "why", "SERVICE", "--lan", "eth0"))
        return step_finding(StepName.LAN, "skipped", f"{vip}: {reason}", remedy)
    reports = {client.node: client.last(vip.address) for client in lan_clients}
    return _evaluate_lan_reports(vip, reports, node_names(clients), owner)


def _evaluate_lan_reports(
    vip: CheckedVip, reports: Mapping[str, VipReport], nodes_by_mac: Mapping[str, str], owner: str
) -> Finding:
    """Return the result of the clients' attempts over the LAN.

    `reports` are by the client's node.  A report's `macs` are the hosts that have replied to ARP or NDP.
    """
    hosts = sorted({nodes_by_mac.get(mac, mac) for report in reports.values() for mac in report.macs})
    without_arp_reply = [node for node, report in reports.items() if not report.macs]
    without_syn_ack = [node for node, report in reports.items() if not report.connected]
    if not without_syn_ack and len(hosts) == 1:
        return step_finding(
            StepName.LAN,
            "ok",
            f"{vip}: {hosts[0]} answers and accepts connections, asked from {short_list(reports)}",
        )
    next_step = Remedy("run all checks", DOCTOR_COMMAND)
    causes: tuple[str, ...] = ()
    if without_arp_reply:
        protocol = "ARP" if vip.target.family == "IPv4" else "NDP"
        text = f"no host answers {protocol} queries from {short_list(without_arp_reply)}"
        causes = "they are on another LAN", "the switch drops queries or answers"
        next_step = tcpdump_remedy("see whether the queries arrive", owner, "arp", "or", "icmp6")
    elif len(hosts) > 1:
        text = f"several hosts answer: {short_list(hosts)}"
    else:
        text = f"{hosts[0]} answers ARP and NDP, but accepts no connection from {short_list(without_syn_ack)}"
        causes = CLUSTER_POLICY, "a firewall or rp_filter on the node"
        next_step = tcpdump_remedy(
            "see where the packets are dropped", owner, "tcp", "and", "host", vip.address
        )
    return Finding("error", f"{vip}: {text}", next_step, grade="possible", causes=causes, check=StepName.LAN)


def check_shares(vip: CheckedVip, clients: Sequence[Client], explanation: Explanation) -> Finding | None:
    """Check that the replies of each node that serves a balanced VIP reach other hosts.

    Return None without layer 2 balancing.  The check may fail at first, until each node has got a connection.
    """
    lan_clients = [client for client in clients if client.sends_arp]
    # A client does not receive the replies of its own node.  So expect a node with a share of the connections
    # only if a client on another node can see it.
    observers = {client.node for client in lan_clients}
    expected_nodes = {node.node for node in explanation.nodes if node.share and observers - {node.node}}
    if not expected_nodes or not lan_clients:
        return None
    serving = _find_serving(vip, lan_clients, node_names(clients))
    if missing := sorted(expected_nodes - serving):
        return Finding(
            "error",
            f"{vip}: other hosts get no answer from {short_list(missing)}",
            tcpdump_remedy("see whether its answers leave", missing[0], "src", "host", vip.address),
            grade="possible",
            causes=(f"a switch drops its replies ({GUIDE}#balancing-does-not-work)", CLUSTER_POLICY),
            check=StepName.BALANCING,
        )
    return step_finding(StepName.BALANCING, "ok", f"{vip}: {short_list(sorted(serving))} serve other hosts")


def _find_serving(vip: CheckedVip, clients: Sequence[Client], nodes_by_mac: Mapping[str, str]) -> set[str]:
    """Return the hosts that have accepted a connection of the clients."""
    reports = (report.vips.get(vip.address, NO_REPORT) for client in clients for report in client.reports)
    return {nodes_by_mac.get(mac, mac) for report in reports for mac in report.served_by}


def node_names(clients: Sequence[Client]) -> Mapping[str, str]:
    """Return the node of each MAC address from which a client sends."""
    return {mac: client.node for client in clients if client.reports for mac in client.reports[-1].macs}


def check_bgp(vip: CheckedVip, cluster: ClusterState, routes: Announcements) -> Finding:
    """Compare the routes that BGP peers received with those that the speakers should announce."""
    key = next((key for key, service in cluster.services.items() if vip.address in service.ingress_ips), "")
    # Each speaker says to which peers it should announce the Service, or else why to none (`objection`).
    placements = {node: plan.bgp for node, plan in cluster.placements_by_speaker(key).items()}
    received = {node: routes.announcement_by(vip.address, node).peers for node in placements}
    for node, placement in placements.items():  # `routes.errors` has the nodes whose routes are unknown
        if node not in routes.errors and (lacking := set(placement.peers) - received[node]):
            text = f"{vip}: {node} should announce it to {short_list(sorted(lacking))}, and has not"
            return step_finding(
                StepName.BGP, "error", text, Remedy("check the sessions", DOCTOR_COMMAND), grade="possible"
            )
    if routes.errors:
        return step_finding(StepName.BGP, "skipped", f"{vip}: {next(iter(routes.errors.values()))}")
    announcements = [f"{node} to {short_list(sorted(peers))}" for node, peers in received.items() if peers]
    if announcements:
        return step_finding(StepName.BGP, "ok", f"{vip}: announced by {'; '.join(announcements)}")
    return _explain_unrouted(vip, placements.values())


def _explain_unrouted(vip: CheckedVip, placements: Iterable[BgpPlacement]) -> Finding:
    reason = next((placement.objection for placement in placements if placement.objection), "")
    text = f"{vip}: no node announces it to a BGP peer{f': {reason}' if reason else ''}"
    remedy = Remedy("create a BGPPeer and a BGPAdvertisement, or omit --bgp")
    return step_finding(StepName.BGP, "error", text, remedy, grade="follows")


def longest_gap(clients: Sequence[Client], address: str, since: Mapping[str, int]) -> tuple[float, str]:
    """Return the longest time in seconds without a connection over the LAN, and the node that measured it.

    A client on a node that has the VIP does not receive its own frames, and sees a false gap.  So the client
    with the shortest gap counts.  `since` has the number of reports to skip for each node.  The node is "" if
    no client tests over the LAN.
    """
    gaps = [
        (max(report.vips[address].gap for report in reports), client.node)
        for client in clients
        if client.sends_arp and (reports := client.reports[since.get(client.node, 0) :])
        if all(address in report.vips for report in reports)
    ]
    return min(gaps, default=(0.0, ""))
