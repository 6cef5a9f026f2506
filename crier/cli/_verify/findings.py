"""Draws the conclusions of `crier verify` from the reports of its clients.  Does no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from crier.cli._checks import Check
from crier.cli._checks.programs import check_balancing
from crier.cli._checks.result import some
from crier.cli._drain_routes import Announcements
from crier.cli._verify.objects import Target
from crier.cli._verify.reports import Report, VipReport
from crier.cli.why import Explanation
from crier.inspect.cluster import ClusterState

GUIDE: Final = "docs/operating.md"
NO_CONNECTION: Final = VipReport(error="no report")


@dataclass(frozen=True, slots=True)
class Client:
    """A client on one node, and the reports in its log, oldest first."""

    node: str
    reports: tuple[Report, ...] = ()
    error: str = ""
    """Why there is no report."""

    def last(self, address: str) -> VipReport:
        return self.reports[-1].vips.get(address, NO_CONNECTION) if self.reports else NO_CONNECTION

    @property
    def asks_lan(self) -> bool:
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


def check_speakers(cluster: ClusterState) -> Iterator[Check]:
    """Check that each speaker answers and reaches the others, and takes part in balancing if one does."""
    if not cluster.speakers:
        yield Check("speakers", "fail", "there is no speaker pod", "install Crier (docs/installation.md)")
    silent = [speaker for speaker in cluster.speakers if speaker.error]
    for speaker in silent:
        text = f"the speaker on {speaker.node or speaker.pod.name} does not answer: {speaker.error}"
        advice = f"find out why: kubectl -n {cluster.namespace} describe pod {speaker.pod.name}"
        yield Check("speakers", "fail", text, advice)
    # `crier status` excuses speakers that have just started, but this check must prove that they work
    documents, is_split = cluster.documents, False
    for node, document in documents.items():
        if missing := sorted(document.find_unreached(documents)):
            is_split = True
            advice = "open port 7946, TCP and UDP; if it is open, find out more: crier doctor"
            yield Check("speakers", "fail", f"{node} does not reach {some(missing)} by gossip", advice)
    if documents and not silent and not is_split:
        yield Check("speakers", "ok", f"all {len(documents)} answer and reach each other")
    yield from (check for check in check_balancing(cluster) if check.state != "ok")


def check_allocation(vip: CheckedVip, explanation: Explanation | None) -> Check:
    if vip.address:
        return Check("address", "ok", f"{vip} after {vip.seconds:.1f} s")
    text = f"{vip.target}: no address within {vip.seconds:.0f} s{_reason(explanation)}"
    remedy = explanation.remedy if explanation else f"{GUIDE}, A Service has no address"
    return Check("address", "fail", text, remedy)


def check_announcement(vip: CheckedVip, explanation: Explanation) -> Check:
    """Check that one node answers for the VIP, or that nodes announce it by BGP."""
    if not explanation.healthy:
        return Check("announcement", "fail", f"{vip}{_reason(explanation)}", explanation.remedy)
    if is_in_layer2(explanation):
        return Check("announcement", "ok", f"{vip}: {explanation.owner} answers")
    return Check("announcement", "ok", f"{vip}: announced by BGP only")


def is_in_layer2(explanation: Explanation) -> bool:
    return any(step.step == "layer 2" and step.state == "ok" for step in explanation.steps)


def _reason(explanation: Explanation | None) -> str:
    failed = [step for step in explanation.steps if step.state == "fail"] if explanation else []
    return f": {failed[0].step}: {failed[0].text}" if failed else ""


def check_clients(clients: Sequence[Client]) -> Iterator[Check]:
    """Report the nodes from which nothing could be asked."""
    for client in clients:
        if not client.reports:
            text = f"the test's pod on {client.node} does not run: {client.error}"
            yield Check("nodes", "fail", text, "check the node and its kubelet")


def check_backend(reason: str) -> Check:
    """Report that the test's own server does not run.  `reason`: the reason that Kubernetes gives."""
    text = f"the server of the test does not run: {reason}"
    advice = "remove this reason; the server is a normal pod with the image of the speakers"
    return Check("nodes", "fail", text, advice)


def check_service(vip: CheckedVip, clients: Sequence[Client]) -> Check:
    """Check that programs on all nodes can connect to the VIP."""
    clients = [client for client in clients if client.reports]
    errors = {client.node: error for client in clients if (error := client.last(vip.address).error)}
    if errors:
        text = f"{vip}: no connection from {some(errors)}: {next(iter(errors.values()))}"
        advice = "check kube-proxy and NetworkPolicies on these nodes: crier doctor"
        return Check("service", "fail", text, advice)
    if not clients:
        return Check("service", "skipped", f"{vip}: no node could be asked")
    return Check("service", "ok", f"{vip}: answers on all {len(clients)} nodes")


def check_lan(vip: CheckedVip, clients: Sequence[Client], owner: str) -> Check:
    """Check that exactly one host answers for the VIP on the LAN, and that it accepts connections.

    The owner's own client is left out, because a node does not receive its own queries.
    """
    asking = [client for client in clients if client.node != owner and client.asks_lan]
    if not asking:
        errors = [client.reports[-1].lan_error for client in clients if client.reports]
        reason = next(filter(None, errors), "there is no second node")
        return Check(
            "lan", "skipped", f"{vip}: {reason}", "ask from another host: crier why SERVICE --lan eth0"
        )
    names = node_names(clients)
    reports = {client.node: client.last(vip.address) for client in asking}
    hosts = sorted({names.get(mac, mac) for report in reports.values() for mac in report.macs})
    silent = [node for node, report in reports.items() if not report.macs]
    closed = [node for node, report in reports.items() if report.macs and not report.connected]
    advice = f"{GUIDE}, The address does not answer"
    if silent:
        query = "ARP" if vip.target.family == "IPv4" else "ND"
        text = f"{vip}: no host answers {query} queries from {some(silent)}"
        advice = f"the network between the nodes drops them ({advice})"
        return Check("lan", "fail", text, advice)
    if len(hosts) > 1:
        advice = f"{GUIDE}, Two hosts answer for one address"
        return Check("lan", "fail", f"{vip}: several hosts answer: {some(hosts)}", advice)
    if closed:
        text = f"{vip}: {hosts[0]} answers ARP and ND, but accepts no connection from {some(closed)}"
        return Check("lan", "fail", text, f"check firewall and rp_filter on {hosts[0]} ({advice})")
    text = f"{vip}: {hosts[0]} answers and accepts connections, asked from {some(reports)}"
    return Check("lan", "ok", text)


def check_shares(vip: CheckedVip, clients: Sequence[Client], explanation: Explanation) -> Check | None:
    """Check that the answers of each node that serves the VIP reach other hosts.

    Return None without layer 2 balancing.  At first some nodes are missing, because each gets only a part of
    the connections.
    """
    asking = [client for client in clients if client.asks_lan]
    # a client does not receive the answers of its own node
    observers = {client.node for client in asking}
    shares = {node.node for node in explanation.nodes if node.share and observers - {node.node}}
    if not shares or not asking:
        return None
    names = node_names(clients)
    reports = [
        report.vips[vip.address]
        for client in asking
        for report in client.reports
        if vip.address in report.vips
    ]
    serving = {names.get(mac, mac) for report in reports for mac in report.served_by}
    if missing := sorted(shares - serving):
        return Check(
            "balancing", "fail", f"{vip}: other hosts get no answer from {some(missing)}",
            f"{GUIDE}, Balancing does not work: a switch may drop its answers",
        )  # fmt: skip
    return Check("balancing", "ok", f"{vip}: {some(sorted(serving))} serve other hosts")


def node_names(clients: Sequence[Client]) -> Mapping[str, str]:
    """Return the node of each hardware address."""
    return {mac: client.node for client in clients if client.reports for mac in client.reports[-1].macs}


def check_bgp(vip: CheckedVip, cluster: ClusterState, routes: Announcements) -> Check:
    """Compare the routes that BGP peers received with those that the speakers should announce."""
    key = next((key for key, service in cluster.services.items() if vip.address in service.ingress_ips), "")
    placements = {node: plan.bgp for node, plan in cluster.placements(key).items()}
    received = {node: routes.at(vip.address, node).peers for node in placements}
    missing = {
        node: lacking
        for node, placement in placements.items()
        if node not in routes.errors and (lacking := set(placement.peers) - received[node])
    }
    if missing:
        node, peers = next(iter(missing.items()))
        text = f"{vip}: {node} should announce it to {some(sorted(peers))}, and has not"
        return Check("bgp", "fail", text, "check the sessions: crier status")
    if routes.errors:
        return Check("bgp", "skipped", f"{vip}: {next(iter(routes.errors.values()))}")
    told = [f"{node} to {some(sorted(peers))}" for node, peers in received.items() if peers]
    if not told:
        reason = next((placement.objection for placement in placements.values() if placement.objection), "")
        text = f"{vip}: no node announces it to a BGP peer{f': {reason}' if reason else ''}"
        return Check("bgp", "fail", text, "create a BGPPeer and a BGPAdvertisement, or omit --bgp")
    return Check("bgp", "ok", f"{vip}: announced by {'; '.join(told)}")


def longest_gap(clients: Sequence[Client], address: str, since: Mapping[str, int]) -> tuple[float, str]:
    """Return the longest time in seconds without a connection through the LAN, and the client's node.

    A node that answers for the VIP itself does not receive its own queries.  So the client with the shortest
    gap counts.  `since`: the number of earlier reports of each node.  The node is "" if no client can ask.
    """
    gaps = [
        (max(report.vips[address].gap for report in reports), client.node)
        for client in clients
        if client.asks_lan and (reports := client.reports[since.get(client.node, 0) :])
        if all(address in report.vips for report in reports)
    ]
    return min(gaps, default=(0.0, ""))
