"""Merges the witnesses' reports of incidents, and keeps the result within its limits.  Does no I/O.

Merging the same report again changes nothing.  So no report needs an acknowledgement, and a new controller or
the command `crier` can merge all reports without knowing which ones the record already has.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from crier.kube.model.incidents import (
    MAX_LISTED,
    MAX_RECORDED,
    MAX_WITNESSES,
    Connections,
    Incident,
    Kind,
    encode,
)

TOLERANCE: Final = 2.0
"""Seconds by which two witnesses may disagree about a time."""
START_TOLERANCE: Final = 10.0
"""The same for the end of an outage of the cluster, which each of the first speakers sees at its start."""
MAX_RECORD_SIZE: Final = 240_000
"""Bytes of the record.  The annotations of an object may have 256 KiB."""


def merge_reports(record: Iterable[Incident], reported: Iterable[Incident]) -> list[Incident]:
    """Return the record with the reported incidents, the oldest first."""
    merged = list(record)
    indexes = _index_by_subject(merged)
    for incident in sorted(reported, key=lambda each: each.begin):
        of_subject = indexes[incident.kind, incident.subject]
        index = next((at for at in of_subject if _is_same(merged[at], incident)), None)
        if index is None:
            of_subject.append(len(merged))
            merged.append(incident)
        else:
            merged[index] = _merge(merged[index], incident)
        if len(merged) > 2 * MAX_RECORDED:
            merged = trim(merged, MAX_RECORDED, MAX_RECORD_SIZE)
            indexes = _index_by_subject(merged)
    return trim(merged, MAX_RECORDED, MAX_RECORD_SIZE)


def _index_by_subject(incidents: Iterable[Incident]) -> defaultdict[tuple[str, str], list[int]]:
    indexes = defaultdict(list)
    for index, incident in enumerate(incidents):
        indexes[incident.kind, incident.subject].append(index)
    return indexes


def trim(incidents: Iterable[Incident], count: int, size: int) -> list[Incident]:
    """Return at most `count` incidents in at most `size` bytes, the oldest first.

    The half that has ended last, or still lasts, always stays.  Of the others, the most frequent subject
    loses its oldest incident, so a node or a pod that keeps failing pushes out only its own past.  For the
    size, lists get shorter first.
    """
    kept = sorted(incidents, key=lambda each: (each.end or inf, each.begin))
    if (excess := len(kept) - count) > 0:
        # When an incident is the oldest of its subject, that subject has this one and all later ones.
        frequency = {
            index: len(indexes) - position
            for indexes in _index_by_subject(kept).values()
            for position, index in enumerate(indexes)
        }
        dropped = set(sorted(range(len(kept) - count // 2), key=lambda index: -frequency[index])[:excess])
        kept = [each for index, each in enumerate(kept) if index not in dropped]
    listed = MAX_LISTED
    while len(encode(kept).encode()) > size:
        if listed > 1:
            listed //= 2
            kept = [shorten(each, listed) for each in kept]
        else:
            del kept[0]
    return sorted(kept, key=find_sort_time)


def find_sort_time(incident: Incident) -> float:
    """Return the time by which incidents are ordered.  Only the end of a cluster's outage is known."""
    return incident.end if incident.kind == Kind.CLUSTER else incident.begin


def shorten(incident: Incident, listed: int = MAX_LISTED) -> Incident:
    """Return the incident with at most `listed` entries in each list, and with their totals."""
    return replace(
        incident,
        nodes=_take_first(incident.nodes, listed),
        node_total=max(incident.node_total, len(incident.nodes)),
        services=_take_first(incident.services, listed),
        service_total=max(incident.service_total, len(incident.services)),
        takeovers=_take_first(incident.takeovers, listed),
        takeover_total=max(incident.takeover_total, len(incident.takeovers)),
        connections=_take_first(incident.connections, 2 * MAX_WITNESSES),
    )


def narrow_cluster_outages(record: Sequence[Incident], last_signs: Sequence[float] = ()) -> list[Incident]:
    """Let an outage of the cluster begin no earlier than the last sign of life before its end.

    `last_signs`: when Crier last ran before each time in which the controller, or all speakers, were missing.
    Other incidents are signs, too, except those that the first speakers have seen at their start.
    """
    witnessed = [each.end for each in record]
    witnessed += (each.begin for each in record if each.kind != Kind.CLUSTER)

    def narrow(outage: Incident) -> Incident:
        signs = [at for at in last_signs if at < outage.end]
        signs += (at for at in witnessed if at < outage.end - START_TOLERANCE)
        return replace(outage, begin=max([outage.begin, *signs]))

    return [narrow(each) if each.kind == Kind.CLUSTER else each for each in record]


def _take_first[T](entries: Mapping[str, T], count: int) -> dict[str, T]:
    return {name: entries[name] for name in sorted(entries)[:count]}


def _is_same(one: Incident, other: Incident) -> bool:
    """Return whether two incidents of one kind and subject are the same."""
    if one.kind == Kind.CLUSTER:
        return abs(one.end - other.end) <= START_TOLERANCE
    if one.kind == Kind.SERVICE:
        return one.cause == other.cause and abs(one.begin - other.begin) <= TOLERANCE
    return max(one.begin, other.begin) <= min(_find_last_sight(one), _find_last_sight(other)) + TOLERANCE


def _find_last_sight(incident: Incident) -> float:
    """Return the last time at which the incident surely lasted.  Its witness may have died since."""
    return max(incident.begin, incident.last_begin, 0.0 if incident.is_end_unknown else incident.end)


def _merge(known: Incident, new: Incident) -> Incident:
    best = _choose_end(known, new)
    merged = replace(
        best,
        begin=(max if best.kind == Kind.CLUSTER else min)(known.begin, new.begin),
        count=max(known.count, new.count),
        longest=max(known.longest, new.longest),
        nodes=_unite(known.nodes, new.nodes, max),
        node_total=max(known.node_total, new.node_total),
        services=_unite(known.services, new.services, _take_first_end),
        service_total=max(known.service_total, new.service_total),
        takeovers=new.takeovers | known.takeovers,
        takeover_total=max(known.takeover_total, new.takeover_total),
        connections=_unite(known.connections, new.connections, _take_larger_counts),
    )
    # These incidents last until each of their nodes or Services has recovered.
    if ends := (merged.services if merged.kind == Kind.SERVICE else merged.nodes).values():
        merged = replace(merged, end=max(ends) if all(ends) else 0.0)
    return shorten(merged)


def _choose_end(*versions: Incident) -> Incident:
    """Return the version that says when and how the incident has ended.

    A witness that has restarted meanwhile may have missed the end, and reports a later one.
    """
    most = max(each.count for each in versions)
    ended = [each for each in versions if each.count == most and each.end]
    return min(ended, key=lambda each: each.end) if ended else max(versions, key=lambda each: each.count)


def _take_first_end(one: float, other: float) -> float:
    return min(one, other) or max(one, other)


def _unite[T](one: Mapping[str, T], other: Mapping[str, T], choose: Callable[[T, T], T]) -> dict[str, T]:
    return {**one, **other, **{name: choose(one[name], other[name]) for name in one.keys() & other.keys()}}


def _take_larger_counts(one: Connections, other: Connections) -> Connections:
    return Connections(*map(max, one.numbers, other.numbers, strict=True))
