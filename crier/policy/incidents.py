"""Merges the witnesses' reports of incidents, and keeps the result within its limits.  Does no I/O.

Merging the same report again changes nothing, so a new controller or the command `crier` can merge all
reports without knowing which ones the record already has.  The first report of an end closes an entry.  Then
its ID, times and cause are final, and a late witness can only add whom the incident has hurt.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from math import inf
from typing import Final

import msgspec
from msgspec.structs import replace

from crier.kube.model.incidents import (
    EXPANSION,
    MAX_LISTED,
    MAX_RECORD_SIZE,
    MAX_RECORDED,
    MAX_WITNESSES,
    Connections,
    Incident,
    IncidentLease,
    Kind,
    digest,
    encode,
)

TOLERANCE: Final = 2.0
"""Seconds by which two witnesses may disagree about a time."""
END_TOLERANCE: Final = 10.0
"""The same for an end, which a speaker sees only once it has joined the others."""
MAX_INDEXED, MAX_LISTED_IN_INDEX = 200, 100
"""Limits for the index.  Earlier releases drop what exceeds them."""
MAX_RECEIPTS: Final = 2000
HARMFUL_SHARE, LASTING_SHARE = 4, 16
"""At the limit, so many incidents of a sort stay for each one of a harmless sort."""


def merge_reports(record: Iterable[Incident], reported: Iterable[Incident]) -> list[Incident]:
    """Return the record with the reported incidents, the oldest first."""
    by_subject: defaultdict[tuple[str, str], list[Incident]] = defaultdict(list)
    for incident in record:
        by_subject[incident.kind, incident.subject].append(incident)
    # An open entry gets the end from its own witnesses, before a later silence can be mistaken for it.
    silences = (each for (kind, _), entries in by_subject.items() if kind == Kind.NODE for each in entries)
    followed = {name for each in silences if not each.end for name in each.sources}
    for new in sorted(reported, key=lambda each: (each.id not in followed, _rank_report(each))):
        entries = by_subject[new.kind, new.subject]
        match new.kind:
            case Kind.NODE:
                _add_silence(entries, new)
            case Kind.SERVICE:
                _add_gaps(entries, new)
            case _:
                _add(entries, new)
        del entries[: -2 * MAX_RECORDED]  # bounds the work for forged reports
    merged = (each for entries in by_subject.values() for each in _close_superseded(entries))
    return sorted(merged, key=lambda each: (find_sort_time(each), each.kind, each.subject))


def _rank_report(incident: Incident) -> tuple[bool, bool, float]:
    """Let the witness go first that has seen a node's return, and then the earlier silence."""
    if incident.kind == Kind.NODE:
        return incident.is_end_unknown, incident.is_begin_unknown, incident.begin + (incident.end or inf)
    return False, False, incident.begin


def _close_superseded(entries: Sequence[Incident]) -> Iterator[Incident]:
    """Close a node's silence if a witness has heard the node later, just before its next silence."""
    heard_at = [each.begin for each in entries if each.kind == Kind.NODE and not each.is_begin_unknown]
    for entry in entries:
        is_dated = not entry.end and not entry.is_begin_unknown
        after = _find_last_sight(entry) + TOLERANCE
        later = [at for at in heard_at if at > after] if is_dated else ()
        yield replace(entry, end=min(later), is_end_unknown=True) if later else entry


def join_record(archive: Sequence[Incident], index: Iterable[Incident]) -> list[Incident]:
    """Return the record.  The index has more than the archive if an earlier release has written it."""
    archived = {each.id for each in archive}
    unknown = [each for each in index if each.id not in archived]
    return merge_reports(archive, unknown) if archive else unknown


def plan_storage(
    archive: IncidentLease, index: IncidentLease, reported: Sequence[Incident], now: float
) -> tuple[IncidentLease, IncidentLease]:
    """Return archive and index with the reports of all speakers.  Close what none follows any more."""
    followed = {each.id for each in reported if not each.end}
    entries = (
        each
        if each.end or not followed.isdisjoint(each.sources)
        else replace(each, end=max(now, each.begin), is_end_unknown=True, is_abandoned=True)
        for each in merge_reports(join_record(archive.incidents, index.incidents), reported)
    )
    record = tuple(trim(entries, MAX_RECORDED, MAX_RECORD_SIZE))
    receipts = frozenset(islice((digest(each) for each in reported if each.end), MAX_RECEIPTS))
    return archive._replace(incidents=record), index._replace(
        incidents=_make_index(record), receipts=receipts
    )


def find_sort_time(incident: Incident) -> float:
    """Return the time by which incidents are ordered.  Only the end of a cluster's outage is known."""
    return incident.end if incident.kind == Kind.CLUSTER else incident.begin


def trim(incidents: Iterable[Incident], count: int, size: int) -> list[Incident]:
    """Return at most `count` whole incidents that can be stored in `size` bytes, the oldest first.

    The most frequent sort of incident loses its oldest, so a thousand pauses or gaps push out no death.
    """
    newer = Counter[tuple[str, str, int]]()

    def rank(incident: Incident) -> float:
        has_hurt = not incident.is_planned and (incident.resets or incident.kind != Kind.NODE)
        share = LASTING_SHARE if not incident.end else HARMFUL_SHARE if has_hurt else 1
        newer[sort := (incident.kind, incident.cause, share)] += 1
        return newer[sort] / share

    newest_first = sorted(incidents, key=lambda each: (each.end or inf, each.begin), reverse=True)
    ranked = sorted(newest_first, key=rank)[:count]
    while True:
        kept = sorted(ranked, key=find_sort_time)
        is_decodable = len(msgspec.json.encode(kept)) <= EXPANSION * size
        if len(kept) <= 1 or (is_decodable and len(encode(kept, size).encode()) <= size):
            return kept
        del ranked[-1 - len(ranked) // 20 :]


def _make_index(record: Iterable[Incident]) -> tuple[Incident, ...]:
    """Return as much of the record as fits into the index without compression."""
    listed, entries = MAX_LISTED_IN_INDEX, (replace(each, moved=(), resets={}) for each in record)
    index = trim((shorten(each, listed) for each in entries), MAX_INDEXED, MAX_RECORD_SIZE)
    while listed and len(msgspec.json.encode(index)) > MAX_RECORD_SIZE:
        listed //= 2
        index = [shorten(each, listed) for each in index]
    return tuple(index)


def shorten(incident: Incident, listed: int = MAX_LISTED) -> Incident:
    """Return the incident with at most `listed` entries in each list, and with their totals."""
    witnesses = min(listed, 2 * MAX_WITNESSES)
    return replace(
        incident,
        nodes=_take_first(incident.nodes, listed),
        node_total=max(incident.node_total, len(incident.nodes)),
        services=_take_first(incident.services, listed),
        service_total=max(incident.service_total, len(incident.services)),
        moved=tuple(sorted(set(incident.moved))[:listed]),
        takeovers=_take_first(incident.takeovers, listed),
        takeover_total=max(incident.takeover_total, len(incident.takeovers)),
        connections=_take_first(incident.connections, 2 * MAX_WITNESSES),
        resets={
            key: _take_first(each, listed) for key, each in _take_first(incident.resets, witnesses).items()
        },
        sources=_take_first(incident.sources, listed),
    )


def _take_first[T](entries: Mapping[str, T], count: int) -> dict[str, T]:
    return {name: entries[name] for name in sorted(entries)[:count]}


def _add(entries: list[Incident], new: Incident) -> Incident:
    """Merge an incident into the entry of the same episode, or append it.  Return that entry."""
    found = [at for at, each in enumerate(entries) if new.id in each.sources]
    found = found or [at for at, each in enumerate(entries) if _is_same(each, new)]
    if not found:
        entries.append(new)
        return new
    at = min(found, key=lambda at: abs(find_sort_time(entries[at]) - find_sort_time(new)))
    entries[at] = _merge(entries[at], new)
    return entries[at]


def _add_silence(entries: list[Incident], new: Incident) -> None:
    """Also add what lies before and after the entry, whose first witness may have seen a short return."""
    entry, parts = _add(entries, new), []
    if not new.end or not entry.end or entry.is_abandoned:
        return
    whole = Incident(
        kind=new.kind, subject=new.subject, begin=new.begin, end=new.end, is_planned=new.is_planned
    )
    if not (new.is_begin_unknown or entry.is_begin_unknown) and new.begin < entry.begin - 2 * TOLERANCE:
        parts.append(replace(whole, end=min(new.end, entry.begin), is_end_unknown=True))
    if not new.is_end_unknown and new.end > entry.end + 2 * TOLERANCE:
        parts.append(replace(whole, begin=max(new.begin, entry.end), is_begin_unknown=True))
    for part in parts:
        name, witness = digest(part), new.sources.get(new.id, "")
        _add(entries, replace(part, id=name, sources={name: witness}))


def _is_same(known: Incident, new: Incident) -> bool:
    """Return whether another witness has seen the episode of an entry."""
    if new.kind == Kind.CLUSTER:
        is_same = abs(known.end - new.end) <= END_TOLERANCE
    elif new.kind == Kind.BGP and not new.nodes.keys() <= known.nodes.keys():
        is_same = (
            abs(known.begin - new.begin) <= TOLERANCE and (new.end or inf) <= (known.end or inf) + TOLERANCE
        )
    else:
        is_same = (
            max(known.begin, new.begin) <= min(_find_last_sight(known), _find_last_sight(new)) + TOLERANCE
        )
    if new.kind == Kind.NODE:  # a witness on the node's side of a split may have seen a shorter fault
        is_same &= not _outlasts(known, new) and not _outlasts(new, known)
    return is_same and set(known.sources.values()).isdisjoint(new.sources.values())


def _outlasts(one: Incident, other: Incident) -> bool:
    is_longer = not one.end or (not one.is_end_unknown and other.end < one.end - END_TOLERANCE)
    return is_longer and other.is_end_unknown and not other.is_abandoned


def _find_last_sight(incident: Incident) -> float:
    """Return until when another witness's incident may begin.  The witness of an open one may have died."""
    if incident.is_begin_unknown:
        return incident.end or inf
    return max(incident.begin, incident.last_begin, 0.0 if incident.is_end_unknown else incident.end)


def _merge(known: Incident, new: Incident) -> Incident:
    merged, nodes = known, _unite(known.nodes, new.nodes, lambda first, later: first or later)
    if not known.end or new.count > known.count:
        start = new if known.is_begin_unknown and not new.is_begin_unknown else known
        # A lost BGPPeer counts until each node has its session back.
        end = max([new.end, *nodes.values()]) if new.end and all(nodes.values()) else 0.0
        merged = replace(
            new if end else known, end=end, begin=start.begin, is_begin_unknown=start.is_begin_unknown
        )
    return shorten(
        replace(
            merged,
            id=known.id,
            nodes=nodes,
            node_total=max(known.node_total, new.node_total),
            services=new.services | known.services,
            service_total=max(known.service_total, new.service_total),
            moved=known.moved + new.moved,
            takeovers=new.takeovers | known.takeovers,
            takeover_total=max(known.takeover_total, new.takeover_total),
            connections=_unite_counts(known.connections, new.connections),
            resets=_unite(known.resets, new.resets, _unite_counts),
            sources=known.sources | new.sources,
        )
    )


def _add_gaps(entries: list[Incident], new: Incident) -> None:
    """Merge gaps Service by Service, because each witness groups them in its own way."""
    rest = dict(new.services)
    related = ((at, each) for at, each in enumerate(entries) if not rest.keys().isdisjoint(each.services))
    for at, known in sorted(related, key=lambda each: abs(each[1].begin - new.begin)):
        seen = {
            key: rest.pop(key)
            for key in known.services.keys() & rest.keys()
            if abs(known.begin - new.begin) < TOLERANCE
            or (
                known.begin < (rest[key] or new.begin)
                and new.begin < (known.services[key] or known.end or inf)
            )
        }
        if seen and not known.end:
            ends = {key: end or seen.get(key, 0.0) for key, end in known.services.items()}
            is_over = all(ends.values()) and (new.end or known.service_total <= len(ends))
            entries[at] = replace(
                known,
                end=max(*ends.values(), new.end * (new.id == known.id)) if is_over else 0.0,
                is_end_unknown=known.is_end_unknown or (new.is_end_unknown and ends != known.services),
                services=ends,
                sources=_take_first(known.sources | new.sources, MAX_LISTED),
            )
    if len(rest) == len(new.services) > 0:
        entries.append(new)
    elif rest and all(each.id != new.id for each in entries):
        end, total = (
            max(rest.values()) * all(rest.values()),
            new.service_total - len(new.services) + len(rest),
        )
        entries.append(replace(new, end=end, services=rest, service_total=max(total, len(rest))))


def _unite[T](one: Mapping[str, T], other: Mapping[str, T], choose: Callable[[T, T], T]) -> dict[str, T]:
    return {**one, **other, **{name: choose(one[name], other[name]) for name in one.keys() & other.keys()}}


def _unite_counts(one: Mapping[str, Connections], other: Mapping[str, Connections]) -> dict[str, Connections]:
    return _unite(one, other, lambda a, b: Connections(*map(max, a.numbers, b.numbers, strict=True)))
