"""Builds the table row of each VIP, for `crier` and the status page.

`observer.py` collects what the speakers report about a VIP, and `judge_health` decides from that whether
clients reach it.  This module puts both into a `VipLine`.  In layer 2, a VIP's owner is the one of its
candidate nodes that gets the packets.

`-o json` prints these dataclasses, and their field docstrings are the text of docs/reference/json.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from crier.diagnosis.finding import Finding
from crier.diagnosis.message import Message
from crier.diagnosis.observations import Observations
from crier.diagnosis.scales import ANNOUNCED, Health
from crier.diagnosis.vip_health import VipHealth

NODE_PROTOCOL: Final = "node"
"""In `VipLine.protocols`: the address is a node's own, so that its kernel replies to ARP and NDP."""
OTHER_PROTOCOL: Final = "other"
"""In `VipLine.protocols`: another program announces the address."""


@dataclass(frozen=True, slots=True)
class Cause:
    """Why a VIP does not work: a `Finding` in the form that the JSON of `crier status` has."""

    about: str
    """The faulty node, host or object; "" if the cause names none."""
    text: str
    """What is wrong."""
    remedy: str
    """What to do, perhaps with a shell command at its end."""
    check: str = ""
    """`duplicates` for an address conflict; otherwise ""."""
    detail: str = ""
    """The evidence, and the possible causes."""
    grade: str = ""
    """How sure the cause is: `seen` (observed), `follows` (from the configuration) or `possible`."""

    @classmethod
    def from_finding(cls, finding: Finding) -> Cause:
        detail = str(Message("", [finding.evidence], finding.causes))
        return cls(finding.about, finding.text, str(finding.remedy), finding.check, detail, finding.grade)


@dataclass(frozen=True, slots=True)
class VipLine:
    """One VIP with its Services, its owner and its health, as a row of the table of VIPs."""

    address: str
    """The IP address."""
    services: tuple[str, ...]
    """The Services that have it, as `namespace/name`."""
    pool: str
    """Name of its IPAddressPool; "" if it is in none."""
    protocols: tuple[str, ...]
    """The protocols that announce the VIP now: `layer2`, `bgp` or both; `node` for a node's own address;
    `other` if another program announces it.
    """
    owner: str
    """The node that should get the packets in layer 2; "" if there is none."""
    answering: tuple[str, ...]
    """Nodes whose speakers report that they respond to ARP or NDP for the VIP."""
    interfaces: tuple[str, ...]
    """Interfaces on which the nodes in `answering` respond."""
    answered_by: tuple[str, ...]
    """Hosts that replied to the speakers' last ARP or NDP requests: names of nodes, or MAC addresses."""
    candidates: Sequence[str]
    """Names of the nodes that may own the VIP, best first."""
    bgp_nodes: tuple[str, ...]
    """Nodes that have sent its route to a BGP peer.  BGP does not say whether the peer accepts it."""
    health: Health
    """Whether clients reach it, by what the speakers have observed.  `ok` says that no fault is known."""
    note: str
    """What is wrong or unusual, in a few words; "" if nothing is."""
    shares: Mapping[str, float] = field(default_factory=dict)
    """The part of the connections that each node serves; empty without layer 2 balancing."""
    seen: str = ""
    """The observation that shows that the VIP works, with its age."""
    cause: Cause | None = None
    """Why the VIP does not work, or why its health is unknown."""
    reason: str = ""
    """The code of the reason for which the owner has the VIP, such as `placed`; "" if none is reported."""
    reason_until: float = 0.0
    """The Unix time at which that reason ends; 0 if that is not known."""
    serves_clients: bool = False
    """True if the health is `ok`, and real clients have been served in the last minute.  Otherwise the tables
    say `announced` instead of `ok`.
    """

    @property
    def shown_health(self) -> str:
        return ANNOUNCED if self.health == "ok" and not self.serves_clients else self.health

    @property
    def is_announced(self) -> bool:
        """True if no fault is known but the failures of clients."""
        return self.health in ("ok", "partial", "failing")

    @property
    def is_node_address(self) -> bool:
        """True for a node's own address, which no speaker announces, and which cannot move."""
        return NODE_PROTOCOL in self.protocols

    @property
    def is_announced_elsewhere(self) -> bool:
        return OTHER_PROTOCOL in self.protocols

    @property
    def is_bgp_only(self) -> bool:
        """True if BGP announces the VIP, and no node responds to ARP or NDP for it."""
        return bool(self.bgp_nodes) and not self.answering

    @property
    def serving_nodes(self) -> set[str]:
        """The nodes that serve new connections."""
        in_layer2 = [node for node, share in self.shares.items() if share] or [self.owner]
        return {*in_layer2, *self.bgp_nodes} - {""}


def make_vip_line(observed: Observations, layer2: Sequence[str], vip_health: VipHealth) -> VipLine:
    """Summarise a VIP.  `layer2`: the nodes whose ServiceL2Status says that they announce its Services."""
    reports = observed.reports.values()
    owner = observed.node_offering_own_address or _find_owner(observed, layer2)
    candidates = next((report.candidates for report in reports), ())
    interfaces = {name for report in reports if report.answering for name in report.interfaces or ()}
    # Only the owner's speaker, or its stand-in, decides again at each change.
    deciding = (each for node, each in observed.reports.items() if owner in (node, each.stand_in_for))
    decided = next((each for each in deciding if each.reason and each.owner == owner), None)
    return VipLine(
        address=observed.address,
        services=tuple(observed.services),
        pool=observed.pool,
        protocols=tuple(_list_protocols(observed, is_in_layer2=bool(candidates or layer2))),
        owner=owner,
        answering=observed.responders,
        interfaces=tuple(sorted(interfaces)),
        answered_by=tuple(sorted({name for report in reports for name in report.answered_by})),
        candidates=candidates,
        bgp_nodes=tuple(observed.announced_by),
        health=vip_health.health,
        note=vip_health.note or observed.route_problem or vip_health.client_counts,
        shares=observed.reports[owner].shares if owner in observed.reports else {},
        seen=vip_health.evidence,
        cause=Cause.from_finding(vip_health.cause) if vip_health.cause else None,
        reason=decided.reason if decided else "",
        reason_until=decided.reason_until if decided else 0.0,
        serves_clients=vip_health.serves_clients,
    )


def _list_protocols(observed: Observations, *, is_in_layer2: bool) -> Iterator[str]:
    if observed.node_offering_own_address:
        yield NODE_PROTOCOL
    elif is_in_layer2:
        yield "layer2"
    if observed.announced_by or observed.route_faults:  # nodes have sent its route, or should have
        yield "bgp"


def _find_owner(observed: Observations, layer2: Sequence[str]) -> str:
    """Return the owner that most speakers name.  A ServiceL2Status counts only if no speaker reports."""
    if not observed.reports:
        return layer2[0] if layer2 else ""
    owners = Counter(report.owner for report in observed.reports.values() if report.owner)
    return owners.most_common(1)[0][0] if owners else ""
