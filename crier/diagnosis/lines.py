"""Builds the table rows of nodes, pools, controllers and versions, for `crier status` and the status page.

The speakers detect each other's failures by gossip (SWIM), and each reports the state in which it sees the
others.

`-o json` prints these dataclasses, and their field docstrings are the text of docs/reference/json.md.  New
fields may be added, but no field may be removed or get another meaning.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from crier.diagnosis.bgp_routes import ESTABLISHED, session_problem
from crier.diagnosis.dynamic_pools import describe_origin
from crier.diagnosis.vips import VipLine
from crier.documents.speaker_documents import SpeakerBgpSession, SpeakerDocument, SpeakerMember
from crier.election.reason_texts import describe_reason
from crier.inspect.cluster import ClusterState, Controller
from crier.kube.model.dynamic_pools import DynamicState
from crier.kube.model.pool import Counters, PoolObject
from crier.ops.text import short_list
from crier.version import sort_key

MAX_INT64: Final = 2**63 - 1
"""Limit for counts of addresses.  An IPv6 pool can have more than a 64-bit integer holds."""

AWAY_NOTE: Final = "its speaker is away; the node replies to pings"


@dataclass(frozen=True, slots=True)
class SessionLine:
    """One BGP session of a node."""

    peer: str
    """Name of the BGPPeer."""
    state: str
    """State of the session as in RFC 4271, such as `Established`."""
    prefixes: int
    """Number of prefixes announced to the peer."""
    note: str
    """Why the session is not established or lacks routes; otherwise the state of BFD if that is not `Up`."""


@dataclass(frozen=True, slots=True)
class NodeLine:
    """One node and its speaker, as a row of the table of nodes."""

    name: str
    """Name of the node."""
    speaker: str
    """Name of the speaker's pod; "" if the node has none."""
    version: str
    """Crier's version on the node; "" if its speaker did not respond."""
    responding: bool
    """True if the speaker responded to the request of `crier`."""
    error: str
    """The reason if the speaker did not respond."""
    state: str
    """Gossip state, as most other speakers report it: alive, suspect, dead or left; "" if unknown."""
    reachable_for: int
    """Number of other speakers that reach the node by gossip."""
    asked: int
    """Number of other speakers that responded to `crier`.  Speakers without gossip do not count."""
    excluded: bool
    """True if the node has the label that excludes it from load balancers."""
    draining: tuple[str, ...]
    """Addresses that `crier drain` moved off the node, or `*` for all."""
    vips: int
    """Number of VIPs for which the node, or its stand-in, responds to ARP or NDP."""
    bgp: tuple[SessionLine, ...]
    """The node's BGP sessions."""
    loop_late_ms: float
    """The longest delay of the speaker's event loop in the last two seconds, in milliseconds."""
    failure_timeout_ms: float
    """Milliseconds of silence after which other nodes take over the node's VIPs; 0 if unknown.  The time is
    longer for some minutes after the node's replies were late, and at least `--hiccup-time` if a takeover
    would reset connections.
    """
    away: bool = False
    """True if the speaker does not run, for example during an update, but the node keeps its VIPs."""
    hung: bool = False
    """True if that speaker has vanished unannounced, or the node seems to reboot.  It can still have VIPs."""
    doubt: str = ""
    """The code of the reason for which the node comes last for all VIPs, such as `cordoned`; "" if none."""

    @property
    def is_reached_by_all(self) -> bool:
        """True if its speaker has responded to `crier`, and all other speakers reach it by gossip."""
        return self.responding and self.reachable_for == self.asked

    @property
    def is_unusual(self) -> bool:
        """True if the node has a fault, or should get no VIPs.  Of many nodes, only these are shown."""
        all_established = all(session.state == ESTABLISHED for session in self.bgp)
        is_healthy = self.is_reached_by_all and all_established
        return not is_healthy or bool(self.draining or self.excluded or self.doubt or self.error)

    @property
    def note(self) -> str:
        """The state of the node, for people."""
        notes = []
        if self.draining:
            notes.append("drained" if "*" in self.draining else f"draining {short_list(self.draining)}")
        if self.excluded:
            notes.append("excluded from load balancers")
        if self.bgp:
            up = sum(session.state == ESTABLISHED for session in self.bgp)
            notes.append(f"BGP {up}/{len(self.bgp)} up")
        if self.hung:
            notes.append("its speaker has crashed, or the node hangs or reboots")
        elif self.away or self.error:
            notes.append(AWAY_NOTE if self.away else self.error)
        elif self.doubt:
            notes.append(describe_reason(self.doubt))
        return "; ".join(notes)


@dataclass(frozen=True, slots=True)
class FamilyLine:
    """The addresses of one family in a pool."""

    name: str
    """`IPv4` or `IPv6`."""
    addresses: tuple[str, ...]
    """The pool's entries of this family."""
    assigned: int
    """Number of addresses that Services have."""
    available: int
    """Number of free addresses, at most 2^63 - 1."""
    used_percent: float
    """The assigned addresses, in percent of all."""
    origin: str = ""
    """For addresses that come from the LAN: what they stand for at present, such as the IPv6 prefix."""


@dataclass(frozen=True, slots=True)
class PoolLine:
    """One IPAddressPool, and how full it is."""

    name: str
    """Name of the IPAddressPool."""
    addresses: tuple[str, ...]
    """Its ranges and CIDRs, as in `spec.addresses`."""
    assigned: int
    """Number of addresses that Services have."""
    available: int
    """Number of free addresses, at most 2^63 - 1."""
    used_percent: float
    """The assigned addresses, in percent of all."""
    auto_assign: bool
    """True if Services get its addresses without asking for them."""
    families: tuple[FamilyLine, ...] = ()
    """The same numbers for IPv4 and IPv6; empty until the controller has counted them."""


@dataclass(frozen=True, slots=True)
class ControllerLine:
    """One pod of the controller, which allocates the VIPs."""

    pod: str
    """Name of the pod."""
    node: str
    """The node on which the pod runs."""
    ready: bool
    """True if the pod is ready."""
    leading: bool
    """True if this controller allocates the addresses now."""
    error: str
    """The reason if the pod did not respond."""
    version: str = ""
    """Crier's version; "" if the pod did not respond."""


@dataclass(frozen=True, slots=True)
class VersionLine:
    """One version of Crier, and how many pods run it."""

    version: str
    """The version; "" for pods that did not respond, or that are MetalLB's."""
    speakers: int
    """Number of speakers that run it."""
    controllers: int
    """Number of controllers that run it."""


# ------------------------------------------------------------------------------------------------ nodes


def node_lines(cluster: ClusterState, vips: Iterable[VipLine]) -> tuple[NodeLine, ...]:
    """Return a line for each node that the API server or gossip knows."""
    # During an update, a node can have two pods.  The one that has responded comes last, and wins.
    in_order = sorted(cluster.speakers, key=lambda speaker: speaker.document is not None)
    speakers = {speaker.node: speaker for speaker in in_order if speaker.node}
    # These speakers have reported whom they reach.  With `lacks_members`, a speaker's list is incomplete.
    with_full_member_list = {
        node for node, each in cluster.speaker_reports.items() if each.members and not each.lacks_members
    }
    by_member = {name: states for name, states in cluster.member_reports.items() if states}
    away = {name for name, states in by_member.items() if all(member.away for member in states)}
    vip_counts = Counter(vip.owner if vip.owner in away else node for vip in vips for node in vip.answering)
    timeouts = _find_longest_timeouts(cluster)
    doubts = {name: doubt.reason for name, doubt in cluster.node_doubts.items()}

    def summarize(name: str) -> NodeLine:
        node, speaker, reports = cluster.nodes.get(name), speakers.get(name), by_member.get(name, Counter())
        line = NodeLine(
            name=name,
            speaker=speaker.pod.name if speaker else "",
            version="",
            responding=False,
            error=speaker.error if speaker else "it has no speaker",
            state=_find_gossip_state(reports),
            reachable_for=sum(count for member, count in reports.items() if member.reachable),
            asked=len(with_full_member_list) - (name in with_full_member_list),
            excluded=node is not None and node.excluded,
            draining=tuple(sorted(node.drained)) if node else (),
            vips=vip_counts[name],
            bgp=(),
            loop_late_ms=0.0,
            failure_timeout_ms=round(timeouts.get(name, 0.0) * 1000),
            # More than half of the other speakers must say so.
            away=2 * sum(count for member, count in reports.items() if member.away) > reports.total(),
            hung=2 * sum(count for member, count in reports.items() if member.hung) > reports.total(),
            doubt=doubts.get(name, ""),
        )
        return _add_own_report(line, speaker.document) if speaker and speaker.document else line

    return tuple(map(summarize, sorted({*cluster.nodes, *speakers, *by_member})))


def _find_longest_timeouts(cluster: ClusterState) -> dict[str, float]:
    """Return for each node the longest silence that a speaker bears before a takeover, in seconds."""
    timeouts: dict[str, float] = {}
    for document in cluster.speaker_reports.values():
        for name, seconds in document.dataplane.failure_timeouts.items():
            timeouts[name] = max(seconds, timeouts.get(name, 0.0))
        for name in document.dataplane.awaited_nodes:
            timeouts[name] = max(document.dataplane.hiccup_time, timeouts.get(name, 0.0))
    return timeouts


def _add_own_report(line: NodeLine, document: SpeakerDocument) -> NodeLine:
    """Return a node's line with what its own speaker reports."""
    own_view = Counter(member for member in document.members if member.name == line.name)
    return replace(
        line,
        version=document.version,
        responding=True,
        state=line.state or _find_gossip_state(own_view),
        bgp=tuple(_session_line(session) for session in document.bgp),
        loop_late_ms=round(document.dataplane.loop_late_max * 1000, 1),
        away=False,
    )


def _find_gossip_state(reports: Counter[SpeakerMember]) -> str:
    """Return the state that most speakers report; "" without reports."""
    states = Counter[str]()
    for member, count in reports.items():
        states[member.state] += count
    return states.most_common(1)[0][0] if states else ""


def _session_line(session: SpeakerBgpSession) -> SessionLine:
    # `held` is the reason why the session has not been restarted after a change of its BGPPeer.
    notes = [f"it keeps its old settings, because {session.held}"] if session.held else []
    # An error text ends with its remedy, so it must be the last note.
    if session.last_error and session_problem(session):
        notes.append(session.last_error)
    elif session.bfd and session.bfd != "Up":
        notes.append(f"BFD is {session.bfd}" + (f": {session.bfd_error}" if session.bfd_error else ""))
    return SessionLine(session.peer, session.state, session.sent, "; ".join(notes))


# ------------------------------------------------------------------------------------------------ pools


def format_large_count(count: int) -> str:
    """Format large numbers like 1.8e+19, the size of an IPv6 /64."""
    return f"{count:.1e}" if count >= 10**9 else str(count)


def pool_lines(cluster: ClusterState) -> tuple[PoolLine, ...]:
    return tuple(
        _pool_line(name, pool, cluster.dynamic_pools) for name, pool in sorted(cluster.pools.items())
    )


def _pool_line(name: str, pool: PoolObject, state: DynamicState) -> PoolLine:
    families = tuple(_family_lines(pool, pool.counters, state)) if pool.counters else ()
    assigned = sum(family.assigned for family in families)
    available = sum(family.available for family in families)
    return PoolLine(
        name=name,
        addresses=pool.spec.addresses or (),
        assigned=assigned,
        available=min(MAX_INT64, available),
        used_percent=_percent(assigned, available),
        auto_assign=pool.spec.auto_assign is not False,
        families=families,
    )


def _percent(assigned: int, available: int) -> float:
    return round(100 * assigned / (assigned + available), 1) if assigned else 0.0


def _family_lines(pool: PoolObject, counters: Counters, state: DynamicState) -> Iterator[FamilyLine]:
    """Yield a line for each address family of which the pool has addresses."""
    numbers = {
        "IPv4": (counters.assigned_ipv4, counters.available_ipv4),
        "IPv6": (counters.assigned_ipv6, counters.available_ipv6),
    }
    for name, (assigned, available) in numbers.items():
        entries = tuple(entry for entry in pool.spec.addresses or () if (":" in entry) == (name == "IPv6"))
        # For a pool that gets its addresses from the LAN: the DHCP server or the IPv6 prefix.
        origin = describe_origin(pool, 6 if name == "IPv6" else 4, state)
        if assigned or available or origin:
            used = _percent(assigned, available)
            yield FamilyLine(name, entries, assigned, min(MAX_INT64, available), used, origin)


# ------------------------------------------------------------------------------------------- controllers


def count_versions(
    nodes: Iterable[NodeLine], controllers: Iterable[ControllerLine]
) -> tuple[VersionLine, ...]:
    """Return a line for each version, the newest first, which shows the progress of a rolling update."""
    speakers = Counter(node.version for node in nodes if node.speaker)
    controller_counts = Counter(controller.version for controller in controllers)
    versions = sorted(speakers.keys() | controller_counts.keys(), key=sort_key, reverse=True)
    return tuple(VersionLine(each, speakers[each], controller_counts[each]) for each in versions)


def controller_line(controller: Controller) -> ControllerLine:
    pod, document = controller.pod, controller.document
    leading = document is not None and document.leading
    version = document.version if document else ""
    return ControllerLine(pod.name, pod.node, pod.ready, leading, controller.error, version)
