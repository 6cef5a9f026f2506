"""Puts the record of incidents into an operator's words, and finds the outages of Services in it.

`-o json` prints these dataclasses, and their field docstrings are the text of docs/reference/json.md.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from crier.kube.model.incidents import Cause, Connections, Incident, Kind, sign
from crier.kube.model.service import Service
from crier.kube.model.timestamps import format_time, parse_time
from crier.ops.text import short_list
from crier.policy.incidents import TOLERANCE, find_sort_time

MIN_DRAWN_TAKEOVER: Final = 1000
"""Milliseconds of the shortest takeover that counts as an outage."""
MAX_OUTAGES: Final = 1000
MAX_ADVISED_WAIT: Final = 30
"""Seconds of the longest `--connection-wait` that is advised.  Kubernetes soon gives a node up anyway."""
AFTERMATH: Final = 60.0
"""Seconds after the start or the end of an incident in which Kubernetes may still drop pods for it."""
REPETITION_TIME: Final = 600.0
"""Longest time in seconds between two incidents that the output groups."""
_SILENCES: Final[Mapping[str, str]] = {
    Cause.PAUSE: "paused",
    Cause.REBOOT: "was down and rebooted",
    Cause.CUT_OFF: "was cut off",
    Cause.REMOVED: "was silent until its Node was deleted",
}
_GAPS: Final[Mapping[str, str]] = {
    Cause.NO_POD: "no ready pod on a living node",
    Cause.NOT_ANNOUNCED: "no announcement",
}


@dataclass(frozen=True, slots=True)
class Outage:
    """A period in which no node served a Service.  The times are text (RFC 3339)."""

    service: str
    """The Service, as `namespace/name`."""
    begin: str
    """Time at which the outage began (RFC 3339)."""
    end: str
    """Time at which it ended; "" while it lasts."""
    why: str
    """The reason, from the incident."""
    is_certain: bool = True
    """False if no speaker ran, if the nodes did not hear each other, or if nobody saw the end.  Then `begin`
    and `end` are bounds."""


@dataclass(frozen=True, slots=True)
class MovedVip:
    """A VIP that has left a silent node."""

    address: str
    """The VIP."""
    node: str
    """The node that took it over."""
    after_ms: int
    """Milliseconds from the silent node's last reply until a witness knew the new owner."""


@dataclass(frozen=True, slots=True)
class IncidentLine:
    """One uninterrupted fault."""

    id: str
    """Its ID in the record."""
    kind: str
    """`node`, `network`, `cluster`, `bgp`, `service` or `connections`."""
    subject: str
    """The node or the BGPPeer; "" for the other kinds."""
    cause: str
    """`pause`, `reboot`, `cut_off`, `removed`, `no_pod` or `not_announced`; "" if it is not known."""
    summary: str
    """What has happened, in words."""
    begin: str
    """Time at which it began (RFC 3339)."""
    end: str
    """Time at which it ended; "" while it lasts."""
    is_begin_known: bool
    """False if nobody saw the start.  Then `begin` is the earliest possible time."""
    is_end_known: bool
    """False if nobody saw the end.  Then `end` is the latest possible time, unless `is_abandoned`."""
    is_abandoned: bool
    """True if all its witnesses are gone.  Then `end` is only when Crier stopped following it."""
    is_planned: bool
    """True if the node was cordoned or shutting down."""
    hits_all: bool
    """True for an outage of the network or the cluster, which has hit all Services."""
    part_of: str
    """The `id` of the incident during or just after which this one began; "" if there is none."""
    count: int
    """1, unless an earlier release has stored several episodes between `begin` and `end` as one."""
    nodes: tuple[str, ...]
    """The nodes that were silent, cut off or without their BGP session; at most 500."""
    services: tuple[str, ...]
    """The Services that were hit, as `namespace/name`; at most 500.  Empty if all were."""
    moved_services: tuple[str, ...]
    """Those of them whose address has moved.  The others only had a pod on the node, or connections."""
    ends: dict[str, str]
    """The end for each Service of a gap, and for each node of a lost BGP session; "" while it lasts."""
    moved_vips: tuple[MovedVip, ...]
    """The VIPs that have moved; at most 500."""
    node_total: int
    """Number of nodes, including those that `nodes` lacks."""
    service_total: int
    """The same for `services`."""
    moved_vip_total: int
    """The same for `moved_vips`."""
    resets: dict[str, int]
    """TCP connections that Crier has reset, by Service."""
    connections_reset: int
    """TCP connections that Crier has reset.  All counts come from at most 16 nodes."""
    connections_moved: int
    """UDP flows and unanswered SYNs that Crier has sent to another pod."""
    connections_redirected: int
    """Connections of proxies that Crier has sent to another pod."""
    details: tuple[str, ...]
    """The effects, in words."""
    advice: str
    """The setting that would have spared the connections; "" if there is none."""

    def concerns(self, name: str) -> bool:
        """Return whether the incident has hit a node, a VIP, or a Service given as `namespace/name`."""
        names = (*self.nodes, *self.services, *self.resets, *(each.address for each in self.moved_vips))
        return self.hits_all or name in names

    def may_concern(self, name: str) -> bool:
        """Return whether the name may be in the missing part of a list.  Lists keep their first names."""
        if "/" in name:
            return self.service_total > len(self.services) and name > max(self.services, default="")
        return self.is_cut and not self.concerns(name)

    @property
    def is_cut(self) -> bool:
        listed = len(self.nodes) + len(self.services) + len(self.moved_vips)
        return self.node_total + self.service_total + self.moved_vip_total > listed

    @property
    def pod_services(self) -> tuple[str, ...]:
        return tuple(sorted(set(self.services) - set(self.moved_services))) if self.kind == Kind.NODE else ()

    @property
    def shown_at(self) -> str:
        return self.end if self.kind == Kind.CLUSTER else self.begin

    @property
    def when(self) -> str:
        word = "until " if self.kind == Kind.CLUSTER else "" if self.is_begin_known else "after "
        return word + format_for_people(self.shown_at)

    def __str__(self) -> str:
        return f"{self.when}, {self.summary}"


def format_for_people(at: str) -> str:
    return at.replace("T", " ").replace("Z", " UTC")


def describe_incidents(record: Sequence[Incident], service: str = "") -> tuple[IncidentLine, ...]:
    """Return the incidents, the newest first.  With `service`, its gaps are only about that Service."""
    incidents = sorted((sign(each, "") for each in record), key=find_sort_time, reverse=True)
    # An outage of everything explains more than one of a node.
    parents = [each for each in incidents if _hits_all(each)]
    parents += (each for each in incidents if each.kind == Kind.NODE)
    return tuple(
        _describe(_narrow_gap(each, service), next((one.id for one in parents if _follows(each, one)), ""))
        for each in incidents
    )


def _hits_all(incident: Incident) -> bool:
    # Earlier releases have also stored an outage of the network if only one node was cut off.
    return incident.kind == Kind.CLUSTER or (incident.kind == Kind.NETWORK and len(incident.nodes) != 1)


def _follows(effect: Incident, incident: Incident) -> bool:
    """Return whether a gap, or a late reset, belongs under an incident."""
    begin, end = find_sort_time(incident) - TOLERANCE, incident.end or math.inf
    if effect.kind not in (Kind.SERVICE, Kind.CONNECTIONS) or not begin <= effect.begin <= end + AFTERMATH:
        return False
    if effect.kind == Kind.CONNECTIONS:
        return effect.subject == incident.subject and not effect.is_planned
    if _hits_all(incident):
        return True
    # Pods outlast a pause, and a node that has been dead for long takes no further pod with it.
    is_near = incident.cause == Cause.REBOOT if effect.begin > end else effect.begin <= begin + AFTERMATH
    return is_near and not incident.services.keys().isdisjoint(effect.services)


def _narrow_gap(incident: Incident, service: str) -> Incident:
    if incident.kind != Kind.SERVICE or service not in incident.services:
        return incident
    end = incident.services[service]
    return replace(incident, end=end or incident.end, services={service: end}, service_total=1)


def group_repetitions(lines: Sequence[IncidentLine]) -> list[list[IncidentLine]]:
    """Group the harmless incidents that repeat within minutes.  Omit those that are part of another line."""
    ids, parents = {each.id for each in lines}, {each.part_of for each in lines}
    groups: list[list[IncidentLine]] = []
    latest: dict[object, list[IncidentLine]] = {}
    for line in (each for each in lines if each.part_of not in ids):
        stands_alone = not line.end or line.hits_all or line.connections_reset or line.id in parents
        key = line.id if stands_alone else (line.kind, line.cause, line.subject, line.nodes or line.services)
        group = latest.get(key)
        if group is None or abs(parse_time(line.begin) - parse_time(group[-1].begin)) > REPETITION_TIME:
            groups.append(group := [])
        latest[key] = group
        group.append(line)
    return groups


def summarize_group(group: Sequence[IncidentLine]) -> str:
    first, last = (choose(group, key=attrgetter("begin")) for choose in (min, max))
    return last.summary + f", the last of {len(group)} such incidents since {first.when}" * (len(group) > 1)


def list_outages(record: Sequence[Incident], services: Mapping[str, Service]) -> tuple[Outage, ...]:
    """Return the last `MAX_OUTAGES` outages of the Services that still exist, sorted by their start."""

    def find_last_time(incident: Incident) -> float:
        return max(incident.begin, incident.end)

    newest: list[Outage] = []
    # An incident of the network is an outage of each Service, so skip those that are too old for the list.
    for incident in sorted(record, key=find_last_time, reverse=True):
        if len(newest) == MAX_OUTAGES and format_time(find_last_time(incident)) < newest[0].begin:
            break
        newest += _find_outages(incident, services)
        newest = sorted(newest, key=attrgetter("begin", "service"))[-MAX_OUTAGES:]
    return tuple(newest)


def _find_outages(incident: Incident, services: Mapping[str, Service]) -> Iterator[Outage]:
    begin, why = format_time(incident.begin), _summarize(incident)
    end = _format_end(incident.end)
    if incident.kind == Kind.SERVICE:
        for key in services.keys() & incident.services.keys():
            own_end = _format_end(incident.services[key] or incident.end)
            yield Outage(key, begin, own_end, _GAPS.get(incident.cause, why), not incident.is_end_unknown)
    elif _hits_all(incident):
        for key, service in services.items():
            if service.ingress_ips and service.created < end:
                yield Outage(key, max(begin, service.created), end, why, is_certain=False)
    elif incident.count == 1 and not incident.is_begin_unknown:
        for key in services.keys() & incident.services.keys():
            takeovers = filter(None, map(incident.takeovers.get, services[key].ingress_ips))
            if (after_ms := max((each.after_ms for each in takeovers), default=0)) >= MIN_DRAWN_TAKEOVER:
                yield Outage(key, begin, format_time(incident.begin + after_ms / 1000), why)


def _count_resets(by_witness: Iterable[Connections]) -> int:
    """Add up the resets.  Both backups of a node have prompted the same connections."""
    counts = list(by_witness)
    return sum(each.reset for each in counts) + max((each.prompted for each in counts), default=0)


def _describe(incident: Incident, part_of: str) -> IncidentLine:
    counts, by_service = incident.connections.values(), defaultdict(list)
    for key, connections in (item for each in incident.resets.values() for item in each.items()):
        by_service[key].append(connections)
    total, reset = sum(counts, Connections()), _count_resets(counts)
    nodes = (incident.subject,) if incident.kind in (Kind.NODE, Kind.CONNECTIONS) else tuple(incident.nodes)
    ends = {Kind.SERVICE.value: incident.services, Kind.BGP.value: incident.nodes}.get(incident.kind, {})
    return IncidentLine(
        id=incident.id,
        kind=incident.kind,
        subject=incident.subject,
        cause=incident.cause,
        summary=_summarize(incident) + " (planned)" * incident.is_planned,
        begin=format_time(incident.begin),
        end=_format_end(incident.end),
        is_begin_known=incident.kind != Kind.CLUSTER and not incident.is_begin_unknown,
        is_end_known=not incident.is_end_unknown,
        is_abandoned=incident.is_abandoned,
        is_planned=incident.is_planned,
        hits_all=_hits_all(incident),
        part_of=part_of,
        count=incident.count,
        nodes=nodes,
        services=tuple(incident.services),
        moved_services=incident.moved,
        ends={name: _format_end(end or incident.end) for name, end in ends.items()},
        moved_vips=tuple(MovedVip(vip, each.node, each.after_ms) for vip, each in incident.takeovers.items()),
        node_total=max(incident.node_total, len(nodes)),
        service_total=max(incident.service_total, len(incident.services)),
        moved_vip_total=max(incident.takeover_total, len(incident.takeovers)),
        resets={key: _count_resets(by_service[key]) for key in sorted(by_service)},
        connections_reset=reset,
        connections_moved=total.moved,
        connections_redirected=total.redirected,
        details=(*_list_details(incident), *_list_connections(reset, total)),
        advice=_advise(incident) if reset else "",
    )


def _summarize(incident: Incident) -> str:
    nodes = name_some(incident.nodes, incident.node_total)
    match incident.kind:
        case Kind.NODE if not incident.end:
            return f"{incident.subject} went silent, and has not returned"
        case Kind.NODE:
            what = f"{incident.subject} {_SILENCES.get(incident.cause, 'was silent')}"
        case Kind.NETWORK:
            what = f"the network failed for {nodes}"
        case Kind.CLUSTER:
            return "no speaker ran, for an unknown time"
        case Kind.CONNECTIONS:
            return f"Crier ended connections that depended on {incident.subject}"
        case Kind.BGP:
            what = f"{nodes} lost the BGP session with {incident.subject}"
        case Kind.SERVICE:
            gap = _GAPS.get(incident.cause, "an outage")
            what = f"{name_some(incident.services, incident.service_total)} had {gap}"
        case _:
            what = f"{incident.kind} {incident.subject}"
    return f"{what}{_describe_duration(incident)}"


def _describe_duration(incident: Incident) -> str:
    span = _format_span(incident.end - incident.begin)
    if not incident.end:
        return ", until now"
    if incident.count > 1:
        return f" {incident.count} times within {span}, for up to {_format_span(incident.longest)}"
    if incident.is_abandoned:
        return " for an unknown time"
    if incident.is_end_unknown or incident.is_begin_unknown:
        return f" for an unknown time, at most {_format_span(math.ceil(incident.end - incident.begin))}"
    return f", back after {span}" if incident.cause == Cause.REBOOT else f" for {span}"


def _list_details(incident: Incident) -> Iterator[str]:
    end = format_for_people(format_time(incident.end))
    if _hits_all(incident):
        yield "It hit all Services."
    if incident.kind == Kind.CLUSTER or incident.is_begin_unknown:
        yield "Nobody saw it begin."
    if incident.is_abandoned:
        yield f"Nobody saw the end. Its witnesses were gone by {end}."
    elif incident.is_end_unknown:
        yield f"Nobody saw the end. It was over by {end}."
    elif incident.end > incident.begin:
        yield f"It ended at {end}."
    if incident.detail:
        yield f"Reason: {incident.detail}"
    if takeovers := incident.takeovers.values():
        fastest, slowest = (choose(each.after_ms for each in takeovers) for choose in (min, max))
        after = f"{fastest:,}" if fastest == slowest else f"{fastest:,} to {slowest:,}"
        after = f"at most {slowest:,}" if incident.is_begin_unknown else after
        vips = "1 VIP" if (count := max(incident.takeover_total, len(takeovers))) == 1 else f"{count:,} VIPs"
        yield f"{vips} moved to {short_list(sorted({each.node for each in takeovers}))} after {after} ms."
    elif incident.kind == Kind.NODE and not incident.takeover_total and not incident.is_begin_unknown:
        yield "No VIP moved because of it."
    if (missing := incident.service_total - len(incident.services)) > 0:
        yield f"The record lacks the names of {missing:,} Services that it hit."


def _list_connections(reset: int, total: Connections) -> Iterator[str]:
    if reset:
        yield f"TCP connections that Crier reset: {reset:,}."
    if total.moved:
        yield f"UDP flows and new connections that Crier sent to another pod: {total.moved:,}."
    if total.redirected:
        yield f"Connections of proxies that Crier sent to another pod: {total.redirected:,}."


def _advise(incident: Incident) -> str:
    wait = math.ceil((incident.longest or incident.end - incident.begin) + TOLERANCE)
    if incident.cause not in (Cause.PAUSE, Cause.CUT_OFF) or wait > MAX_ADVISED_WAIT:
        return ""
    return (
        f"--connection-wait={wait} (chart: speaker.connectionWait) would have spared these connections. "
        "After a death, clients would then wait that long."
    )


def _format_end(end: float) -> str:
    return format_time(end) if end else ""


def name_some(names: Iterable[str], total: int) -> str:
    shown = sorted(names)[:3]
    return ", ".join(shown) + (f" and {total - len(shown):,} more" if total > len(shown) else "")


def _format_span(seconds: float) -> str:
    if seconds < 120:
        return f"{max(seconds, 0):.{int(seconds < 10)}f} s"
    minutes, hours = round(seconds / 60), round(seconds / 3600)
    return f"{minutes} min" if minutes < 120 else f"{hours} h" if hours < 48 else f"{round(hours / 24)} days"
