"""Puts the record of incidents into an operator's words, and finds the outages of Services in it.

`-o json` prints these dataclasses, and their field docstrings are the text of docs/reference/json.md.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from crier.kube.model.incidents import Cause, Incident, Kind
from crier.kube.model.service import Service
from crier.kube.model.timestamps import format_time
from crier.ops.text import short_list
from crier.policy.incidents import TOLERANCE, find_sort_time

MIN_DRAWN_TAKEOVER: Final = 1000
"""Milliseconds of the shortest takeover that counts as an outage."""
MAX_OUTAGES: Final = 1000
MAX_ADVISED_WAIT: Final = 30
"""Seconds of the longest `--connection-wait` that is advised.  Kubernetes soon gives a node up anyway."""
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
    """One incident, or several short ones of the same subject."""

    kind: str
    """`node`, `network`, `cluster`, `bgp` or `service`."""
    cause: str
    """`pause`, `reboot`, `cut_off`, `removed`, `no_pod` or `not_announced`; "" if it is not known."""
    summary: str
    """What has happened, in words."""
    begin: str
    """Time at which it began (RFC 3339)."""
    end: str
    """Time at which it ended; "" while it lasts."""
    is_begin_known: bool
    """False if nobody saw the start.  Then `begin` is the last time at which Crier is known to have run."""
    is_end_known: bool
    """False if nobody saw the end.  Then `end` is the latest possible time."""
    count: int
    """How often it has happened between `begin` and `end`."""
    nodes: tuple[str, ...]
    """The nodes that were silent, cut off or without their BGP session; at most 100."""
    services: tuple[str, ...]
    """The Services that were hit, as `namespace/name`; at most 100.  Empty if all were."""
    moved_vips: tuple[MovedVip, ...]
    """The VIPs that have moved; at most 100."""
    connections_reset: int
    """TCP connections that Crier has reset.  These three counts come from at most 16 nodes."""
    connections_moved: int
    """UDP flows and unanswered SYNs that Crier has sent to another pod."""
    connections_redirected: int
    """Connections of proxies that Crier has sent to another pod."""
    details: tuple[str, ...]
    """The effects, in words."""
    advice: str
    """The setting that would have spared the connections; "" if there is none."""

    def concerns(self, name: str) -> bool:
        """Return whether the incident has hit a node, or a Service given as `namespace/name`."""
        if self.kind == Kind.CLUSTER or (self.kind == Kind.NETWORK and "/" in name):
            return True
        return name in self.nodes or name in self.services

    @property
    def shown_at(self) -> str:
        return self.begin if self.is_begin_known else self.end

    def __str__(self) -> str:
        return f"{format_for_people(self.shown_at)}, {self.summary}"


def format_for_people(at: str) -> str:
    return at.replace("T", " ").replace("Z", " UTC")


def describe_incidents(record: Sequence[Incident]) -> tuple[IncidentLine, ...]:
    """Return the incidents, the newest first."""
    return tuple(map(_describe, sorted(_explain_cut_offs(record), key=find_sort_time, reverse=True)))


def list_outages(record: Sequence[Incident], services: Mapping[str, Service]) -> tuple[Outage, ...]:
    """Return the last `MAX_OUTAGES` outages of the Services that still exist, sorted by their start."""

    def find_last_time(incident: Incident) -> float:
        return max(incident.begin, incident.end)

    newest: list[Outage] = []
    # An incident of the network is an outage of each Service, so skip those that are too old for the list.
    for incident in sorted(_explain_cut_offs(record), key=find_last_time, reverse=True):
        if len(newest) == MAX_OUTAGES and format_time(find_last_time(incident)) < newest[0].begin:
            break
        newest += _find_outages(incident, services)
        newest = sorted(newest, key=attrgetter("begin", "service"))[-MAX_OUTAGES:]
    return tuple(newest)


def _explain_cut_offs(record: Sequence[Incident]) -> Iterator[Incident]:
    """Join what both sides have seen: a silent node that has missed the others meanwhile has not paused."""
    outages = [each for each in record if each.kind == Kind.NETWORK]
    pauses = [each for each in record if each.kind == Kind.NODE and each.cause == Cause.PAUSE]
    for incident in record:
        if incident.kind == Kind.NETWORK:
            silent = {each.subject for each in pauses if _was_cut_off(each, incident)}
            if incident.nodes.keys() - silent:
                yield incident
        elif incident.cause == Cause.PAUSE and any(_was_cut_off(incident, each) for each in outages):
            yield replace(incident, cause=Cause.CUT_OFF)
        else:
            yield incident


def _was_cut_off(silence: Incident, outage: Incident) -> bool:
    overlap = min(silence.end, outage.end) - max(silence.begin, outage.begin)
    return silence.subject in outage.nodes and overlap >= min(TOLERANCE, (silence.end - silence.begin) / 2)


def _find_outages(incident: Incident, services: Mapping[str, Service]) -> Iterator[Outage]:
    begin, why = format_time(incident.begin), _summarize(incident)
    end = format_time(incident.end) if incident.end else ""
    if incident.kind == Kind.SERVICE:
        for key in services.keys() & incident.services.keys():
            own_end = format_time(at) if (at := incident.services[key]) else ""
            yield Outage(key, begin, own_end, _GAPS.get(incident.cause, why), not incident.is_end_unknown)
    elif incident.kind in (Kind.CLUSTER, Kind.NETWORK):
        for key, service in services.items():
            if service.ingress_ips and service.created < end:
                yield Outage(key, max(begin, service.created), end, why, is_certain=False)
    elif incident.count == 1:
        for key in services.keys() & incident.services.keys():
            takeovers = filter(None, map(incident.takeovers.get, services[key].ingress_ips))
            if (after_ms := max((each.after_ms for each in takeovers), default=0)) >= MIN_DRAWN_TAKEOVER:
                yield Outage(key, begin, format_time(incident.begin + after_ms / 1000), why)


def _describe(incident: Incident) -> IncidentLine:
    counts = incident.connections.values()
    reset = sum(each.reset for each in counts) + max((each.prompted for each in counts), default=0)
    moved, redirected = sum(each.moved for each in counts), sum(each.redirected for each in counts)
    actions = {"reset": reset, "moved": moved, "redirected": redirected}
    details = [*_list_effects(incident)]
    if any(actions.values()):
        details.append("Connections: " + ", ".join(f"{n:,} {word}" for word, n in actions.items() if n) + ".")
    return IncidentLine(
        kind=incident.kind,
        cause=incident.cause,
        summary=_summarize(incident),
        begin=format_time(incident.begin),
        end=format_time(incident.end) if incident.end else "",
        is_begin_known=incident.kind != Kind.CLUSTER,
        is_end_known=not incident.is_end_unknown,
        count=incident.count,
        nodes=(incident.subject,) if incident.kind == Kind.NODE else tuple(incident.nodes),
        services=tuple(incident.services),
        moved_vips=tuple(MovedVip(vip, each.node, each.after_ms) for vip, each in incident.takeovers.items()),
        connections_reset=reset,
        connections_moved=moved,
        connections_redirected=redirected,
        details=tuple(details),
        advice=_advise(incident) if reset else "",
    )


def _summarize(incident: Incident) -> str:
    nodes = _name_some(incident.nodes, incident.node_total)
    match incident.kind:
        case Kind.NODE if not incident.end:
            return f"{incident.subject} went silent, and has not returned"
        case Kind.NODE:
            what = f"{incident.subject} {_SILENCES.get(incident.cause, 'was silent')}"
        case Kind.NETWORK:
            what = f"the network failed for {nodes}"
        case Kind.CLUSTER:
            span = _format_span(incident.end - incident.begin)
            return f"an outage of all speakers ended, after at most {span}"
        case Kind.BGP:
            what = f"{nodes} lost the BGP session with {incident.subject}"
        case Kind.SERVICE:
            gap = _GAPS.get(incident.cause, "an outage")
            what = f"{_name_some(incident.services, incident.service_total)} had {gap}"
        case _:
            what = f"{incident.kind} {incident.subject}"
    return f"{what}{_describe_duration(incident)}"


def _describe_duration(incident: Incident) -> str:
    span = _format_span(incident.end - incident.begin)
    if not incident.end:
        return ", until now"
    if incident.count > 1:
        return f" {incident.count} times within {span}, for up to {_format_span(incident.longest)}"
    if incident.is_end_unknown:
        return f" for an unknown time, at most {span}"
    return f", back after {span}" if incident.cause == Cause.REBOOT else f" for {span}"


def _list_effects(incident: Incident) -> Iterator[str]:
    end = format_for_people(format_time(incident.end))
    if incident.kind == Kind.CLUSTER:
        yield f"Nobody saw the outage begin. It was after {format_for_people(format_time(incident.begin))}."
    elif incident.is_end_unknown:
        yield f"Nobody saw the end. It was over by {end}."
    elif incident.end:
        yield f"It ended at {end}."
    if incident.detail:
        yield f"Reason: {incident.detail}"
    if takeovers := incident.takeovers.values():
        fastest, slowest = (choose(each.after_ms for each in takeovers) for choose in (min, max))
        vips = _name_some(incident.takeovers, incident.takeover_total)
        after = f"{fastest:,}" if fastest == slowest else f"{fastest:,} to {slowest:,}"
        yield f"{vips} moved to {short_list(sorted({each.node for each in takeovers}))} after {after} ms."
    elif incident.kind == Kind.NODE:
        yield "No VIP moved."
    if incident.services and incident.kind != Kind.SERVICE:
        yield f"Services hit: {_name_some(incident.services, incident.service_total)}."


def _advise(incident: Incident) -> str:
    wait = math.ceil((incident.longest or incident.end - incident.begin) + TOLERANCE)
    if incident.cause not in (Cause.PAUSE, Cause.CUT_OFF) or wait > MAX_ADVISED_WAIT:
        return ""
    return (
        f"--connection-wait={wait} (chart: speaker.connectionWait) would have spared these connections. "
        "After a death, clients would then wait that long."
    )


def _name_some(names: Iterable[str], total: int) -> str:
    shown = sorted(names)[:3]
    return ", ".join(shown) + (f" and {total - len(shown):,} more" if total > len(shown) else "")


def _format_span(seconds: float) -> str:
    if seconds < 120:
        return f"{max(seconds, 0):.{int(seconds < 10)}f} s"
    minutes, hours = round(seconds / 60), round(seconds / 3600)
    return f"{minutes} min" if minutes < 120 else f"{hours} h" if hours < 48 else f"{round(hours / 24)} days"
