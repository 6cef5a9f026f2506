"""Encodes and decodes the node Lease, in which a speaker describes its node.

The facts are annotations, and the controller and the other speakers read them.  For example, no Service gets
an address that `crier.dev/node-addresses: 192.0.2.7=eth0` lists.  The Lease belongs to the Node, not to the
pod, so the facts stay known while a speaker is updated.  `node_report.py` uses further annotations of it.

Older speakers write four facts to their ConfigurationState object instead: the node's addresses, its subnets,
the state of its BGP sessions, and `in_minority` (the speaker does not reach most other speakers).
`NodeFacts` inherits these from `PublishedFacts`, and `combine_node_facts` reads both kinds of objects.

Egress is the SNAT of pods to their Service's address, and a dynamic pool gets its addresses from the LAN.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from typing import Any, Final

from crier.kube.model.addresses import Address, parse_address, parse_valid_addresses
from crier.kube.model.gossip_port import GOSSIP_PORT_ANNOTATION, PublishedPort
from crier.kube.model.node_doubts import DOUBTS_ANNOTATION, ReportedDoubt, format_doubts, parse_doubts
from crier.kube.model.node_report import lease_document, read_lease, read_node
from crier.kube.model.states import (
    NODE_SUBNETS_ANNOTATION,
    UNKNOWN,
    ConfigurationState,
    PublishedFacts,
    read_facts,
)
from crier.kube.model.taken_addresses import (
    NODE_MACS_ANNOTATION,
    TAKEN_ANNOTATION,
    Taken,
    format_node_macs,
    format_taken,
    parse_node_macs,
    parse_taken,
)
from crier.kube.model.timestamps import format_time, parse_time
from crier.kube.model.wire import Namespaced

LABEL: Final = "crier.dev/record"
"""Label that distinguishes these Leases from others."""
LABEL_VALUE: Final = "node"
SELECTOR: Final = f"{LABEL}={LABEL_VALUE}"
FORMER_ADDRESSES_ANNOTATION: Final = "crier.dev/former-node-addresses"
"""Annotation with the addresses that the node had until recently: `ADDRESS=TIME`, separated by commas."""
CONFIRMED_ANNOTATION: Final = "crier.dev/confirmed-node-addresses"
"""Annotation with addresses of other nodes that this speaker has found in use on the LAN."""
OTHER_HOSTS_ANNOTATION: Final = "crier.dev/other-hosts"
"""Annotation with the addresses of the node's gateways and the API servers, which no Service may get."""
NODE_ENTRY_REPORT_ANNOTATION: Final = "crier.dev/node-entry-report"
"""While a pool offers a node's own address to Services: the ports on which the node's programs listen."""
EGRESS_PORTS_ANNOTATION: Final = "crier.dev/egress-ports"
"""With `--egress`: the source ports that the node has reserved for SNAT; see `egress_ports.py`."""
LAN_ADDRESSES_ANNOTATION: Final = "crier.dev/lan-addresses"
"""With `--egress`: the addresses that other nodes may use as next hop to this one, separated by commas."""
LAN_REPORT_ANNOTATION: Final = "crier.dev/lan-report"
"""Annotation with the IPv6 prefixes and DHCP results that the node sees for dynamic pools, as JSON."""
MAX_ADDRESSES: Final = 100
"""Limit for the addresses in each annotation."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts(PublishedFacts, Namespaced):
    """The facts about one node."""

    namespace: str = ""
    name: str = ""
    former: Mapping[Address, float] = field(default_factory=dict, hash=False)
    """The addresses that the node had until recently, and the Unix time at which it lost each."""
    confirmed: frozenset[Address] = frozenset()
    """Addresses that another node has published, and that this speaker has found in use on the LAN.

    Speakers stop announcing such an address only then, so one forged Lease cannot take a Service down.
    """
    other_hosts: str = ""
    """Value of `OTHER_HOSTS_ANNOTATION`."""
    node_entry_report: str = ""
    """Value of `NODE_ENTRY_REPORT_ANNOTATION`."""
    taken: Mapping[Address, Taken] = field(default_factory=dict, hash=False)
    """The addresses for which another host has replied to this speaker's ARP probes."""
    node_macs: Mapping[str, str] = field(default_factory=dict, hash=False)
    """By MAC address, the names of nodes without a speaker that have sent ARP replies for a Service."""
    egress_ports: str | None = None
    """Value of `EGRESS_PORTS_ANNOTATION`; None if the speaker runs without `--egress`."""
    lan_addresses: str = ""
    """Value of `LAN_ADDRESSES_ANNOTATION`."""
    lan_report: str = ""
    """Value of `LAN_REPORT_ANNOTATION`."""
    gossip_port: PublishedPort | None = None
    """None if the speaker is an older one, or runs without gossip."""
    doubts: tuple[ReportedDoubt, ...] = ()
    """What this speaker reports against other nodes."""
    from_annotations: bool = False
    """True if the facts come from an older speaker's ConfigurationState, not from a Lease.  They are lost
    during an update then, because Kubernetes deletes that object together with the Pod.
    """

    @classmethod
    def decode(cls, data: bytes) -> NodeFacts:
        """Decode the JSON of a Lease.  Raises DecodeError if it is invalid."""
        meta = read_lease(data)
        annotations = meta.annotations or {}
        node_macs = parse_node_macs(annotations.get(NODE_MACS_ANNOTATION, ""))
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            node=read_node(meta),
            **read_facts(annotations),
            former=_parse_former(annotations.get(FORMER_ADDRESSES_ANNOTATION, "")),
            confirmed=parse_addresses(annotations.get(CONFIRMED_ANNOTATION, "")),
            other_hosts=annotations.get(OTHER_HOSTS_ANNOTATION, ""),
            node_entry_report=annotations.get(NODE_ENTRY_REPORT_ANNOTATION, ""),
            taken=parse_taken(annotations.get(TAKEN_ANNOTATION, ""), node_macs),
            node_macs=node_macs,
            egress_ports=annotations.get(EGRESS_PORTS_ANNOTATION),
            lan_addresses=annotations.get(LAN_ADDRESSES_ANNOTATION, ""),
            lan_report=annotations.get(LAN_REPORT_ANNOTATION, ""),
            gossip_port=PublishedPort.parse(annotations.get(GOSSIP_PORT_ANNOTATION, "")),
            doubts=parse_doubts(annotations.get(DOUBTS_ANNOTATION, "")),
        )


def combine_node_facts(
    leases: Iterable[NodeFacts], states: Iterable[ConfigurationState]
) -> tuple[NodeFacts, ...]:
    """Return the newest facts about each node, from the Leases and from older speakers' ConfigurationStates.

    If a ConfigurationState has the annotations, they count: either its speaker is an old one and has not
    written the Lease, or both contain the same.
    """
    by_node = {lease.node: lease for lease in leases}
    for state in states:
        if state.node and (state.node_subnets is not None or state.node_addresses or state.in_minority):
            facts = {field.name: getattr(state, field.name) for field in fields(PublishedFacts)}
            by_node[state.node] = replace(
                by_node.get(state.node, NodeFacts()), **facts, from_annotations=True
            )
    return tuple(by_node.values())


def facts_document(
    node: str,
    uid: str,
    facts: Mapping[str, str | None],
    former: Mapping[Address, float],
    confirmed: Collection[Address],
    other_hosts: str = "",
    *,
    taken: Mapping[Address, Taken] | None = None,
    node_macs: Mapping[str, str] | None = None,
    gossip_port: PublishedPort | None = None,
    doubts: Iterable[ReportedDoubt] | None = None,
) -> dict[str, Any]:
    """Return the Lease with the facts about a node, for server-side apply.

    Args:
        uid: the UID of the Node, with which Kubernetes deletes the Lease.
        facts: the values of annotations by their names; None for one that is not in use.
        former, confirmed, other_hosts, taken, node_macs, gossip_port: these fields of `NodeFacts`.
        doubts: None leaves their annotation out.
    """
    newest = sorted(former, key=lambda address: (-former[address], str(address)))[:MAX_ADDRESSES]
    lists = {
        FORMER_ADDRESSES_ANNOTATION: ",".join(f"{lost}={format_time(former[lost])}" for lost in newest),
        CONFIRMED_ANNOTATION: format_addresses(confirmed),
        OTHER_HOSTS_ANNOTATION: other_hosts,
        TAKEN_ANNOTATION: format_taken(taken or {}),
        NODE_MACS_ANNOTATION: format_node_macs(node_macs or {}),
        GOSSIP_PORT_ANNOTATION: str(gossip_port or ""),
    }
    if doubts is not None:
        lists[DOUBTS_ANNOTATION] = format_doubts(doubts)
    # Set unused annotations to "", because an apply does not remove one that another field manager has added.
    annotations = {name: value or "" for name, value in facts.items()}
    # For the subnets, "" means that there are none, so unknown subnets need a value of their own.
    if facts.get(NODE_SUBNETS_ANNOTATION) is None:
        annotations[NODE_SUBNETS_ANNOTATION] = UNKNOWN
    return lease_document(node, uid, {LABEL: LABEL_VALUE}, annotations | lists)


def _parse_former(text: str) -> dict[Address, float]:
    """Return the addresses and times in the annotation.  Ignore invalid entries."""
    former: dict[Address, float] = {}
    for entry in text.split(",", MAX_ADDRESSES)[:MAX_ADDRESSES]:
        address, _, lost_at = entry.partition("=")
        with suppress(ValueError):
            former[parse_address(address)] = parse_time(lost_at)
    return former


def format_addresses(addresses: Iterable[Address]) -> str:
    return ",".join(sorted(map(str, addresses))[:MAX_ADDRESSES])


def parse_addresses(text: str) -> frozenset[Address]:
    return frozenset(parse_valid_addresses(text.split(",", MAX_ADDRESSES)[:MAX_ADDRESSES]))
