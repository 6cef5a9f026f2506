"""Decides whether Services may use a node's own address, and on which ports.  Does no I/O.

A *node entry* is an entry of an IPAddressPool that is exactly one address, which a kubelet reports for its
node.  Crier's controller gives that address to Services, but the address stays the node's: its kernel replies
to ARP and NDP, and its kube-proxy forwards the Services' ports.  No speaker announces the address, so there
is no failover.

kube-proxy takes a Service's ports away from the node's own programs.  So a Service may have no *protected*
port: one on which a program of the node listens, or through which the node is managed.  Each speaker reports
the facts for that decision that the API lacks, in an annotation of its Lease.  The controller and the command
`crier` call `find_node_entries`.

An address *floats* if a program such as keepalived or kube-vip moves it between nodes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.node import Node
from crier.kube.model.node_addresses import parse_annotation
from crier.kube.model.node_entry_report import MAX_LISTENING_PORTS, PROTOCOLS, SpeakerReport
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.other_hosts import OtherHost, Role
from crier.kube.model.pool import PoolIndex
from crier.kube.model.service import MAX_SHARED_PORTS, ServicePort
from crier.ops.text import short_list
from crier.policy.other_hosts import find_api_ports, find_other_hosts

WELL_KNOWN_TCP_PORTS: Final = {
    22: "SSH",
    2379: "etcd",
    2380: "etcd",
    6443: "the API server",
    10250: "the kubelet",
}
"""The TCP ports that are protected on a node whose listening ports are unknown, each with its program."""
LISTENER: Final = "a program that listens there"
"""The name of any other program.  Only such a program is ever taken for a Service's own pod: a pod that fails
to open port 22 must not lock the administrator out."""


@dataclass(frozen=True, slots=True)
class NodeEntry:
    """A node's address that a pool offers to Services, and the limits of its use."""

    address: Address
    node: str
    protected_ports: Mapping[ServicePort, str] = field(default_factory=dict, hash=False)
    """The ports that no Service may have, each with the program that needs it."""
    danger: str = ""
    """Why no Service may have the address; "" if Services may.  Completes "it is an address of NODE, ..."."""
    missing_evidence: str = ""
    """Why no further Service gets the address, in the same form.  A Service that has the address keeps it,
    for example while MetalLB's speaker still runs on the node."""
    pod_ports: Collection[tuple[str, ServicePort]] | None = field(default=(), hash=False)
    """The ports of the node's pods with hostNetwork, each with a Service that leads to it.  None until the
    EndpointSlices are read: then no Service loses the address to a listener, which may be its own pod."""

    def explain_refusal(self, ports: Collection[ServicePort], *, is_new: bool, service: str = "") -> str:
        """Return why a Service with these ports may not get the address (`is_new`) or keep it; else ""."""
        conflict = self._find_port_conflict(service, ports, is_new=is_new)
        reason = self.danger or conflict or (self.missing_evidence if is_new else "")
        return self.describe(reason) if reason else ""

    def describe(self, reason: str) -> str:
        """Return the whole sentence for `danger`, `missing_evidence` or a conflict of ports."""
        return f'"{self.address}" is an address of node {self.node}, {reason}'

    def _find_port_conflict(self, service: str, ports: Collection[ServicePort], *, is_new: bool) -> str:
        if len(ports) > MAX_SHARED_PORTS:  # the controller has not read the further ports
            return f"where a Service can have at most {MAX_SHARED_PORTS} ports"
        for port in (ServicePort(each.protocol, each.port) for each in ports):
            program = self.protected_ports.get(port)
            may_be_own_pod = not is_new if self.pod_ports is None else (service, port) in self.pod_ports
            if program and not (program == LISTENER and may_be_own_pod):
                return f"which needs port {port} for {program}"
        return ""


def find_node_entries(
    pools: PoolIndex,
    nodes: Collection[Node],
    leases: Collection[NodeFacts] | None,
    peers: Iterable[BgpPeerObject] = (),
) -> dict[Address, NodeEntry]:
    """Return the node entries of all pools, by address.

    `leases`: the speakers' Leases.  None, unlike an empty list, predicts the result for a cluster in which
    Crier does not run yet, as if all speakers had reported the defaults.
    """
    # The order is reversed, so that of two nodes with one address the first name wins.
    owners = {
        address: node
        for node in sorted(nodes, key=lambda node: node.name, reverse=True)
        for address in list_node_addresses(node)
        if pools.lists_as_single_address(address)
    }
    if not owners:
        return {}
    cluster = _EntryRules(nodes, leases, peers)
    return {address: cluster.make_entry(address, node) for address, node in owners.items()}


def keep_lost_entries(
    before: Mapping[Address, NodeEntry], present: Mapping[Address, NodeEntry], pools: PoolIndex
) -> dict[Address, NodeEntry]:
    """Return the present entries, and those earlier entries whose address no Node reports any more.

    Such an address must not become an ordinary address of its pool, which the speakers announce.  The machine
    may only have left the cluster, or a DHCP server may have given the address to another host.
    """
    danger = "but the node no longer reports it; remove it from the pool"
    lost = {
        address: replace(entry, danger=danger)
        for address, entry in before.items()
        if pools.lists_as_single_address(address)
    }
    return lost | dict(present)


class _EntryRules:
    """Decides the limits of each node entry, from what the API and the speakers report about all nodes."""

    def __init__(
        self, nodes: Collection[Node], leases: Collection[NodeFacts] | None, peers: Iterable[BgpPeerObject]
    ) -> None:
        self._nodes = nodes
        self._is_prediction = leases is None
        self._leases = {lease.node: lease for lease in leases or ()}
        self._other_hosts = find_other_hosts(self._leases.values(), peers)
        reports = {node: SpeakerReport.parse(lease.node_entry_report) for node, lease in self._leases.items()}
        self._reports = {node: report for node, report in reports.items() if report is not None}
        self._ipvs_nodes = sorted(node for node, report in self._reports.items() if report.has_ipvs)

    def make_entry(self, address: Address, node: Node) -> NodeEntry:
        """Return the entry for an address that the kubelet of `node` reports."""
        host = self._other_hosts.get(address)
        report = self._reports.get(node.name, SpeakerReport())
        return NodeEntry(
            address,
            node.name,
            list_protected_ports(node, address, report, find_api_ports(self._leases.values(), address)),
            danger=self._find_danger(address, node, host),
            missing_evidence="" if self._is_prediction else self._find_missing_evidence(address, node),
        )

    def _find_danger(self, address: Address, node: Node, host: OtherHost | None) -> str:
        """Return why no Service may have a node's address, as the end of a sentence; "" if Services may.

        `host` says that the address is also known as that of a gateway, a BGP peer or an API server.
        """
        if any(address in report.default_gateways for report in self._reports.values()):
            return "and the default gateway of other nodes"
        if host is not None and host.role is Role.BGP_PEER:
            return f"and of {host}"
        if other_nodes := short_list(sorted(set(self._find_nodes_with(address)) - {node.name})):
            return f"but it floats: {other_nodes} has it, too, or had it a few minutes ago"
        # An API server on a control-plane node normally listens on the node's first address, which is
        # harmless.  If it is reached at a further address of the node, that is a virtual IP, as of kube-vip
        # or keepalived.
        if host is not None and not _is_first_address(address, node):
            return f"but it is a floating address of {host}"
        # `dropping_cilium` is the version of the node's Cilium if that has the fault below, else "".
        if version := self._reports.get(node.name, SpeakerReport()).dropping_cilium:
            return (
                f"and Cilium {version} would drop all its other ports, which cuts the node off; upgrade "
                "Cilium to 1.19.5, or set its defaultLBServiceIPAM=none"
            )
        if self._ipvs_nodes and len(self._nodes) > 1:
            return (
                f"and kube-proxy's IPVS mode (on {short_list(self._ipvs_nodes)}) would put "
                f"it on the other nodes, which then could not reach {node.name}; "
                "use the mode iptables or nftables"
            )
        return ""

    def _find_nodes_with(self, address: Address) -> Iterator[str]:
        """Yield the nodes that have the address or have lost it lately, by their kubelets and speakers."""
        yield from (node.name for node in self._nodes if address in list_node_addresses(node))
        for name, lease in self._leases.items():
            # `former` has the addresses that the node has lost lately.
            if address in lease.former or address in parse_annotation(lease.node_addresses):
                yield name

    def _find_missing_evidence(self, address: Address, node: Node) -> str:
        """Return which report is missing before a new Service may get the address; "" if none is."""
        if node.name not in self._reports:
            return "whose speaker has not reported its ports yet; it may be down, or MetalLB's"
        if self._reports[node.name].omits_ports:
            return f"whose speaker has not reported its ports yet, or finds more than {MAX_LISTENING_PORTS}"
        # A cloud reports an ExternalIP that it translates (1:1 NAT), so no packet arrives with that address.
        is_external = address not in parse_valid_addresses(node.internal_ips)
        if is_external and address not in parse_annotation(self._leases[node.name].node_addresses):
            return "but none of its interfaces has it; behind NAT, put the node's InternalIP into the pool"
        return ""


def list_node_addresses(node: Node) -> list[Address]:
    """Return the addresses that a node's kubelet reports."""
    return list(parse_valid_addresses((*node.internal_ips, *node.external_ips)))


def _is_first_address(address: Address, node: Node) -> bool:
    """Return whether the address is the node's first InternalIP or first ExternalIP of its IP version.

    A kubelet may also list the addresses that kube-vip or keepalived has added to an interface.
    """
    for texts in (node.internal_ips, node.external_ips):
        same_version = [each for each in parse_valid_addresses(texts) if each.version == address.version]
        if same_version[:1] == [address]:
            return True
    return False


def list_protected_ports(
    node: Node, address: Address, report: SpeakerReport, api_ports: Iterable[int]
) -> dict[ServicePort, str]:
    """Return the ports that no Service may have on a node's address, each with its program."""
    listening = report.list_ports_at(address)
    protected = dict.fromkeys(listening, LISTENER)
    tcp_ports = {
        port: program
        for port, program in WELL_KNOWN_TCP_PORTS.items()
        if report.listening_ports is None or ServicePort("TCP", port) in listening
    }
    # The next ports stay protected while their programs are down, because the node cannot do without them.
    tcp_ports |= dict.fromkeys(node.distribution.management_ports, node.distribution.name)
    tcp_ports |= dict.fromkeys(api_ports, "the API server")
    if node.kubelet_port:
        tcp_ports[node.kubelet_port] = "the kubelet"
    protected |= {ServicePort("TCP", port): program for port, program in tcp_ports.items()}
    for protocol in PROTOCOLS:
        protected[ServicePort(protocol, report.gossip_port)] = "the gossip of Crier's speakers"
    return protected
