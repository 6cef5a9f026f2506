"""Explains why a test connection of `crier why` to a Service's VIP has failed.

Two kinds of senders take a client's path.  Speakers send TCP SYNs over the LAN to the nodes that serve the
VIP.  And the user's machine ("this machine") connects to the VIP.  A failure is a fault only if a real client
would fail, too.  For example, if port 80 refuses node-2, but loadBalancerSourceRanges admits only
198.51.100.0/24, the step is `skipped`.

Likewise, a laptop behind a router may just have no route to the VIP.  Its `location.doubt` says so, and its
failure is printed under the name `here`.  On the nodes' LAN, the same failure is an error, named `client`.

A test shows only a symptom, so most findings have the grade `possible`.  `crier why` then looks for the cause
among the cluster's checks: on the node for `PORT_FAILS`, and also on the way there for `CLIENTS_FAIL`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from crier.diagnosis.admission import Admission
from crier.diagnosis.checks.client.arp import THIS_MACHINE
from crier.diagnosis.checks.client.next_hop import ACCEPT_ONE_DIRECTION
from crier.diagnosis.checks.return_path import find_attached_interfaces
from crier.diagnosis.checks.vip.serving_nodes import NO_LISTENER
from crier.diagnosis.finding import Finding, Symptom, make_subjects, step_finding
from crier.diagnosis.observer import find_internal_ips, is_off_subnet
from crier.diagnosis.step_names import StepName
from crier.diagnosis.vips import VipLine
from crier.documents.lan_document import LanConnection
from crier.documents.port_clients import ON_LAN, ROUTED, PortClients
from crier.inspect.cluster import ClusterState
from crier.inspect.local_probe import REACH_APPLICATION, ClientLocation, LocalProbe
from crier.ops.remedies import Remedy, format_command, node_remedy, target_port_remedy, tcpdump_remedy
from crier.ops.text import short_list
from crier.policy.network_policy import is_within

ANTI_SPOOFING: Final = "the switch or hypervisor drops packets from this address (anti-spoofing)"
LOCAL_CAUSES: Final = (
    f"an old MAC address, a route or a firewall on {THIS_MACHINE}",
    f"the node's route back to {THIS_MACHINE}",
)
REFUSED_ROUTE: Final = "the router may refuse its BGP route, as FRR does without an import policy"
LOOK_AT_ROUTER: Final = Remedy("look for the route on the router, whose import policy can refuse it")


def is_reached_by_route(cluster: ClusterState, vip: VipLine) -> bool:
    """Return whether clients need a VIP's BGP route, because no node replies to ARP in its subnet."""
    return vip.is_bgp_only or (bool(vip.bgp_nodes) and is_off_subnet(cluster, vip.address))


class FailureExplainer:
    """Explains the failed connections to one VIP.  The caller adds a heading with address and port."""

    def __init__(self, cluster: ClusterState, vip: VipLine, admission: Admission) -> None:
        self._cluster, self._vip = cluster, vip
        self._admission = admission
        """Says which source addresses the Service's source ranges and NetworkPolicies may block."""

    def explain_from_nodes(
        self, node: str, port: int, results: Mapping[str, LanConnection], local: LocalProbe | None
    ) -> Finding:
        """Return the step for a port of `node` that has not accepted all SYNs of any other node.

        `results` are by the sending node.  `local` is this machine's test of the VIP, if there was one.
        """
        address = self._vip.address
        # A foreign host (`conflict`) or a second node (`several`) also replies to ARP or NDP for the VIP.
        # The SYNs went to the host that replied first, so their failure says nothing about this node.
        if self._vip.health in ("conflict", "several"):
            return step_finding(StepName.CLIENT, "skipped", "the SYNs may have gone to another host")
        policies = {
            sender: self._admission.find_blocking_policy(find_internal_ips(self._cluster, sender), address)
            for sender in results
        }
        conclusive = {sender: each for sender, each in results.items() if not policies[sender]}
        if not conclusive:
            why = f"{short_list(policies.values())} may block the nodes"
            return step_finding(StepName.CLIENT, "skipped", f"not tested from the nodes, because {why}")
        failure = _describe_failure(conclusive.values())
        text = f"{node} {failure} that come over the LAN from {short_list(sorted(conclusive))}"
        fault = self._make_port_failure(port, [node], conclusive.values(), text)
        refusal = self._explain_refusal(fault, conclusive.values())
        if fault.severity == "warning":  # some SYNs pass, so no filter blocks the nodes
            return refusal or replace(
                fault,
                main_suspects=make_subjects("Node", node, *conclusive),
                symptom=fault.symptom | Symptom.CLIENTS_FAIL,
            )
        serves_lan_client = local and port in local.open_ports and not local.location.doubt
        if serves_lan_client and self._vip.serving_nodes == {node}:  # so only the other nodes are blocked
            text += f", but it answers {THIS_MACHINE}, which is a client"
            return step_finding(StepName.CLIENT, "skipped", text)
        barrier = "a firewall or policy that admits clients, but no nodes"
        if local and port in local.closed_ports:
            barrier = "a firewall or policy"  # this machine is blocked, too
        forwarding = "the node does not forward them (the chain FORWARD)"
        return refusal or replace(fault, causes=(forwarding, barrier, ANTI_SPOOFING))

    def explain_from_this_machine(
        self, result: LanConnection, local: LocalProbe, *, serves_clients: bool, serves_nodes: bool
    ) -> Finding:
        """Return the step for a port that has not accepted all connections of this machine.

        `serves_clients` and `serves_nodes` say whether the same port replies to real clients, and to other
        nodes.
        """
        location = local.location
        if result.port in local.stalled_ports:
            return self._explain_stall(result, location)
        text = f"it {_describe_failure([result])} from {THIS_MACHINE}"
        fault = self._make_port_failure(result.port, sorted(self._vip.serving_nodes), [result], text)
        fault = replace(fault, symptom=Symptom.CLIENTS_FAIL | fault.symptom)
        refusal = self._explain_refusal(fault, [result])
        if result.accepted:  # some connections pass, so neither a policy nor a missing route is the cause
            return refusal or _add_kernel_evidence(fault, result, local)
        if policy := self._admission.find_blocking_policy([location.source], result.address):
            return _make_inconclusive_failure(f"{policy} may block it")
        # A connection to any other port of the address shows that this machine has a route there.
        doubt = "" if any(each.accepted for each in local.connections) else location.doubt
        if doubt and not refusal and (nodes := self._find_without_route(location.source)):
            return _explain_no_route_back(fault, nodes, location.source)
        # BGP does not say whether a router accepts a route, and the SYNs of nodes pass no router.
        is_unreached = not (refusal or serves_clients or any(each.accepted for each in local.connections))
        if is_unreached and serves_nodes and is_reached_by_route(self._cluster, self._vip):
            return _blame_router(fault, doubt)
        # The SYNs of nodes pass no router.  So only real clients show that a client can have a route.
        if doubt and not serves_clients:
            return _make_inconclusive_failure(f"{_compare_with('nodes')}; {doubt}" if serves_nodes else doubt)
        if serves_clients or serves_nodes:
            fault = _blame_way_to_lan(fault, location, serves_clients=serves_clients)
            if refusal:  # the pods listen
                causes = f"a firewall that rejects {THIS_MACHINE}", "another host with this address"
                fault = replace(fault, symptom=Symptom.REFUSED, causes=causes)
        elif refusal:
            fault = refusal
        return _add_kernel_evidence(fault, result, local)

    def _explain_refusal(self, fault: Finding, results: Collection[LanConnection]) -> Finding | None:
        """Return the fault as a refusal; None if packets were lost.

        If no connection works, one refusal is enough, because hosts limit the rate of their ICMP errors.
        """
        accepted, refused = sum(each.accepted for each in results), sum(each.refused for each in results)
        if not refused or (accepted and accepted + refused < sum(each.sent for each in results)):
            return None
        causes = (
            ("some pods do not listen at the targetPort",)
            if accepted
            else (NO_LISTENER, "a firewall rejects them")
        )
        remedy = target_port_remedy(self._admission.service.key)
        return replace(fault, symptom=Symptom.REFUSED, causes=causes, remedy=remedy)

    def _explain_stall(self, result: LanConnection, location: ClientLocation) -> Finding:
        """Return the finding for connections that get no reply after their handshake."""
        serving = sorted(self._vip.serving_nodes)
        text = f"it answers the handshake of {THIS_MACHINE}, but no packet after it"
        fault = replace(self._make_port_failure(result.port, serving, [result], text), symptom=Symptom.NONE)
        nodes_in_subnet = find_nodes_bypassing_router(self._cluster, serving, location)
        if not nodes_in_subnet:
            return replace(fault, causes=("a stateful firewall that sees only one direction",))
        return replace(
            fault,
            evidence=f"the SYN went to the router {location.gateway}, and the reply came straight from "
            f"{short_list(nodes_in_subnet)}, in the subnet of {THIS_MACHINE}",
            text=f"{text}: the router is a stateful firewall, and sees only one direction",
            grade="follows",
            remedy=ACCEPT_ONE_DIRECTION,
        )

    def _find_without_route(self, client: str) -> list[str]:
        """Return the nodes that serve the address, but have no route to a client in their main table."""
        tables = {node: host.routes for node, host in self._cluster.host_reports.items() if host.routes}
        return [
            node
            for node in sorted(self._vip.serving_nodes & tables.keys())
            if client and not is_within(client, [route.network for route in tables[node]])
        ]

    def _make_port_failure(
        self, port: int, nodes: Sequence[str], results: Iterable[LanConnection], text: str
    ) -> Finding:
        """Return the finding about failed connections: an error if all have failed, and else a warning."""
        address = self._vip.address
        condition = "host", address, "and", "port", str(port)
        return Finding(
            "warning" if any(each.accepted for each in results) else "error",
            text,
            tcpdump_remedy("see where the packets are dropped", short_list(nodes) or "a node", *condition),
            make_subjects("Node", *nodes),
            grade="possible",
            check=StepName.CLIENT,
            symptom=Symptom.PORT_FAILS,
            main_suspects=make_subjects("Node", *nodes),
        )


def find_nodes_bypassing_router(
    cluster: ClusterState, nodes: Iterable[str], location: ClientLocation
) -> list[str]:
    """Return the nodes that reply straight to this machine, although its requests pass a router."""
    hosts = cluster.host_reports if location.gateway and not location.next_node else {}
    return [
        node
        for node in nodes
        if node in hosts and find_attached_interfaces(hosts[node].routes, [location.source])
    ]


def check_bypassed_router(cluster: ClusterState, vip: VipLine, local: LocalProbe) -> Iterator[Finding]:
    """Warn if only a handshake has passed a router that sees none of the replies."""
    is_unproven, router = local.open_ports and not local.has_tested_close, local.location.gateway
    if is_unproven and find_nodes_bypassing_router(cluster, vip.serving_nodes, local.location):
        yield Finding(
            "warning",
            f"replies bypass the router {router}; if it is a stateful firewall, connections hang",
            Remedy("test that", format_command("crier", "why", vip.address, REACH_APPLICATION)),
            grade="possible",
            about=vip.address,
            check=StepName.HERE,
        )


def check_stalled_clients(vip: VipLine, ports: Sequence[PortClients]) -> Iterator[Finding]:
    """Warn if the clients on the LAN, or those behind a router, begin handshakes and complete none."""
    for origin, clients in ((ON_LAN, "clients on the LAN"), (ROUTED, "clients behind a router")):
        is_served = any(origin in each.served for each in ports if each.protocol == "TCP")
        if any(origin in each.stalled for each in ports) and not is_served:
            nodes = short_list(sorted(vip.serving_nodes))
            yield Finding(
                "warning",
                f"{clients} begin handshakes with {vip.address}, and have completed none lately",
                tcpdump_remedy("see who they are", nodes, "host", vip.address),
                grade="possible",
                causes=("a stateful firewall that sees only one direction", "the route back", "a port scan"),
                check=StepName.REPLIES,
                scope=frozenset({vip.address}),
            )


def _compare_with(senders: str) -> str:
    return f"other {senders} get replies, so the fault lies between {THIS_MACHINE} and the LAN"


def _blame_router(fault: Finding, doubt: str) -> Finding:
    """Return the step for a routed VIP that only the nodes reach."""
    if doubt:
        evidence = f"other nodes get replies, but not through a router; {THIS_MACHINE} may lack a route, too"
        return replace(_make_inconclusive_failure(REFUSED_ROUTE), evidence=evidence, remedy=LOOK_AT_ROUTER)
    return replace(
        fault,
        remedy=LOOK_AT_ROUTER,
        symptom=Symptom.CLIENTS_FAIL,
        evidence=_compare_with("nodes"),
        causes=(REFUSED_ROUTE, "a firewall of the router", *LOCAL_CAUSES),
    )


def _blame_way_to_lan(fault: Finding, location: ClientLocation, *, serves_clients: bool) -> Finding:
    """Add to a failure of this machine that real clients, or else other nodes, get replies."""
    causes = [] if serves_clients else ["a firewall that admits only the cluster"]
    if location.gateway:
        causes.append(f"a firewall or route of {location.next_node or f'the router {location.gateway}'}")
    evidence = _compare_with("clients" if serves_clients else "nodes")
    return replace(fault, symptom=Symptom.CLIENTS_FAIL, evidence=evidence, causes=(*causes, *LOCAL_CAUSES))


def _add_kernel_evidence(fault: Finding, result: LanConnection, local: LocalProbe) -> Finding:
    """Blame this machine's own routes or firewall, if its raw frames pass where its kernel's packets fail."""
    if result.port not in local.ports_failing_in_kernel:
        return fault
    words = "see to which MAC address, and from which address, its packets go"
    next_step = tcpdump_remedy(words, THIS_MACHINE, "host", result.address)._replace(node="")
    evidence = fault.evidence, "it answers frames that bypass the kernel of this machine"
    return replace(fault, remedy=next_step, evidence="; ".join(filter(None, evidence)), causes=LOCAL_CAUSES)


def _explain_no_route_back(fault: Finding, nodes: Sequence[str], client: str) -> Finding:
    """Add to a failure that the nodes lack a route back to this machine.

    That is only a guess: a router may translate the source address, and a node may have more routing
    tables.
    """
    return replace(
        fault,
        severity="warning",
        evidence=f"the main routing table of {short_list(nodes)} has no route back to {client}",
        remedy=node_remedy("ask the kernel for one", nodes[0], "ip", "route", "get", client),
        check=StepName.LAN,
        symptom=fault.symptom | Symptom.NO_ROUTE_BACK,
        explains=Symptom.CLIENTS_FAIL,
    )


def _make_inconclusive_failure(doubt: str) -> Finding:
    """Return the step for a port to which this machine gets no connection, although clients may."""
    return step_finding(
        StepName.HERE, "warning", f"{THIS_MACHINE} gets no connection; {doubt}", grade="possible"
    )


def _describe_failure(results: Collection[LanConnection]) -> str:
    if accepted := sum(each.accepted for each in results):
        return f"accepts only {accepted} of {sum(each.sent for each in results)} connections"
    return "refuses connections" if any(each.refused for each in results) else "answers no connections"
