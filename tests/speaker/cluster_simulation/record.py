"""Plays the controller that keeps the record of incidents, and compares that record with the truth.

The controller is down at random times, and keeps nothing but its Leases.  The truth is sampled from the world
as spans of time, and owes nothing to the speakers.
"""

from __future__ import annotations

import json
import random
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import combinations
from math import inf
from typing import Final

from crier.kube.model.incidents import (
    ANNOTATION,
    ARCHIVE_LEASE,
    MAX_RECORD_SIZE,
    MAX_WITNESSES,
    Cause,
    Incident,
    IncidentLease,
    Kind,
    encode,
)
from crier.policy.incidents import plan_storage
from tests.speaker.cluster_simulation.network import SHORTEST_OUTAGE, Span
from tests.speaker.cluster_simulation.world import World

SLACK: Final = 1.1
"""Seconds by which a stated time may be wrong.  The truth is sampled twice a second."""
WIDE_SLACK: Final = 2.0
OUTAGE_SLACK: Final = 3.0
"""The same for the start of a hang, and of an outage of the network.  Only timeouts show these."""
DEAF_SLACK: Final = 5.0
"""Seconds for which a node that receives nothing may not seem silent, because it still sends."""
RETURN_TIME: Final = 4.0
"""Seconds that the speakers may need to hear each other again.  Faults that are closer are one episode."""
SURE_TIME: Final = 4.0
SURE_HANG_TIME: Final = 8.0
"""Seconds of the shortest faults that the record must have."""
WRITE_TIME: Final = 10.0
"""Seconds after a fault for which its witness must live."""
INDEX_TIME: Final = 20.0
"""Seconds between two times at which the speakers read the receipts."""

_FAULTS: Final = ("off", "frozen", "hard to reach", "no speaker")
_EVIDENCE: Final = {Cause.REBOOT: "off", Cause.PAUSE: "frozen", Cause.CUT_OFF: "cut"}


class Truth:
    """Has the times in which each condition held for each node or Service."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._spans: defaultdict[tuple[str, str], list[Span]] = defaultdict(list)
        self._holding: set[tuple[str, str]] = set()
        for event in world.story.events:  # a fault can be shorter than a step
            world.call_at(event.at + 0.001, self.sample)

    def sample(self) -> None:
        holding, now = set(self._list_conditions()), self._world.now
        for key in holding - self._holding:
            self._spans[key].append(Span(now))
        for key in self._holding - holding:
            self._spans[key][-1].end = now
        self._holding = holding

    def _list_conditions(self) -> Iterator[tuple[str, str]]:
        world, lan = self._world, self._world.lan
        cut = {name for pair in lan.cut for name in pair}
        majority = lan.working if 2 * len(lan.working) > len(world.names) else frozenset()
        cut_within = {name for pair in lan.cut if majority >= set(pair) for name in pair}
        deaf = {receiver for sender, receiver in lan.cut if (receiver, sender) not in lan.cut}
        failed = set()
        for name, machine in world.machines.items():
            plane = world.find_control_plane(name)
            is_watching = plane is not None and plane.members is not None and plane.members.joined
            conditions = {
                "off": machine.speaker_started_at > world.now,
                "no kubelet": not machine.has_kubelet,
                "frozen": world.now < machine.frozen_until,
                "paused": world.now < machine.paused_until,
                "cut": name in cut,
                "no speaker": not world.hosts[name].running or bool(world.speakers[name].stops),
                "stopped": bool(world.speakers[name].stops) and machine.has_kubelet,
                "no witness": not is_watching,
                "no API": not world.reaches_api(name),
                "hard to reach": name in cut and (name in cut_within or name not in majority),
                "deaf": name in deaf,
                "apart": name not in lan.working,
            }
            if conditions["off"] or conditions["frozen"] or name in cut or conditions["no speaker"]:
                failed.add(name)
            yield from ((condition, name) for condition, holds in conditions.items() if holds)
        if 2 * sum(world.now >= world.machines[name].frozen_until for name in lan.working) <= len(
            world.names
        ):
            yield "no majority", ""
        awake = [name for name in world.names if world.is_working(name)] if cut else []
        cut_off = sum(
            2 * sum(lan.connects(name, other) for other in awake) <= len(world.names) for name in awake
        )
        if cut and (2 * cut_off > len(awake) or not awake):
            yield "split", ""
        if not lan.working:
            yield "no LAN", ""
        if not any(host.running for host in world.hosts.values()):
            yield "no speaker", ""
        for service in range(len(world.site.services)):
            nodes = {pod.node for pod in world.kubernetes.view.pods if pod.service == service}
            if not nodes:
                yield "no pod", f"s{service}"
            if nodes <= failed:
                yield "only doubtful pods", f"s{service}"

    def find(self, conditions: Iterable[str], name: str = "", gap: float = 0.0) -> list[Span]:
        """Return when any of these conditions held.  Spans that are at most `gap` seconds apart are one."""
        return _join((span for each in conditions for span in self._spans[each, name]), gap)

    def held(self, conditions: Iterable[str], name: str, begin: float, end: float) -> bool:
        return any(span.begin <= end and begin <= span.end for span in self.find(conditions, name))

    def list_witnesses(self, span: Span) -> list[str]:
        """Return the nodes whose speaker has worked from before a fault until it could write, and stayed."""
        return [
            name
            for name in self._world.names
            if not self.held(
                ("no witness", "frozen"), name, span.begin - WRITE_TIME / 2, span.end + WRITE_TIME
            )
            and not (
                self.held(["no API"], name, span.begin, inf)
                and self.held(["no witness"], name, span.begin, inf)
            )
        ]


class RecordKeeper:
    """Call `step` after each step of the world, and `compare` at the end."""

    def __init__(self, world: World) -> None:
        self._world, self._truth = world, Truth(world)
        self._rng = random.Random(f"controller {world.seed}")
        self._archive = self._index = IncidentLease()
        self._reported: list[Incident] = []
        self._down_until, self._index_at = 0.0, INDEX_TIME
        self._resets: list[tuple[str, str, float]] = []
        """The node that has reset a connection, the Service, and the time."""

    def step(self) -> Iterator[str]:
        """Let the controller work.  Check that no closed entry changes, and that none disappears."""
        world = self._world
        world.call_at(world.now + 0.001, self._truth.sample)  # just after the kubelets have acted
        for connection, cause in world.connections.resets:
            if cause.startswith("the detour") and (plane := world.find_control_plane(connection.reset_by)):
                plane.record.handle_reset(connection.pod.node, service := f"s{connection.pod.service}")
                self._resets.append((plane.name, service, world.now))
        if world.now >= self._down_until:
            yield from self._record()
            if self._rng.random() < 0.05:
                self._down_until = world.now + self._rng.choice((1, 5, 60))
        if world.now >= self._index_at:
            self._index_at += INDEX_TIME
            for plane in world.list_control_planes():
                if world.reaches_api(plane.name) and plane.machine.incidents:
                    plane.record.handle_index(self._index)

    def _record(self) -> Iterator[str]:
        reported = [each for machine in self._world.machines.values() for each in machine.incidents]
        if reported == self._reported:
            return
        self._reported, before = reported, self._archive.incidents
        archive, self._index = plan_storage(self._archive, self._index, reported, self._world.now)
        metadata = {
            "name": ARCHIVE_LEASE,
            "annotations": {ANNOTATION: encode(archive.incidents, MAX_RECORD_SIZE)},
        }
        self._archive = IncidentLease.decode(json.dumps({"metadata": metadata}).encode())
        after = {each.id: each for each in self._archive.incidents}
        for old in before:
            if old.id not in after or (old.end and _list_facts(old) != _list_facts(after[old.id])):
                yield f"{_show(old)} has become {old.id in after and _show(after[old.id])}"

    def compare(self) -> Iterator[str]:
        """Check that nothing is invented or missing, and that each stated time and bound is true."""
        yield from self._record()
        record = self._archive.incidents
        for each in record:
            self._world.trace(f"RECORD: {_show(each)}")
        for each in record:
            if not each.end or each.is_abandoned:
                yield f"{_show(each)} was never closed"
            elif problem := self._find_untruth(each):
                yield f"{_show(each)}: {problem}"
        for one, other in combinations(record, 2):
            is_alike = (one.kind, one.subject) == (other.kind, other.subject) and one.kind != Kind.CONNECTIONS
            if is_alike and _measure_sure_overlap(one, other) > SLACK:
                yield f"{_show(one)} is there again as {_show(other)}"
        yield from self._find_missing(record)

    def _find_untruth(self, entry: Incident) -> str:
        truth = self._truth
        match entry.kind:
            case Kind.NODE:
                evidence = _EVIDENCE.get(entry.cause)
                if evidence and not truth.held(
                    [evidence], entry.subject, entry.begin - RETURN_TIME, entry.end
                ):
                    return f"the node was not {evidence}"
                # The manual says that each side of so short a split can record the other.
                faults = (*_FAULTS, "cut") if entry.end - entry.begin < SHORTEST_OUTAGE else _FAULTS
                return _check_times(entry, entry.end, truth.find(faults, entry.subject, RETURN_TIME))
            case Kind.NETWORK:
                if not all(truth.held(["cut"], name, entry.begin, entry.end) for name in entry.nodes):
                    return "not all of these nodes were cut off"
                return _check_times(entry, entry.end, truth.find(["split"], gap=RETURN_TIME))
            case Kind.CLUSTER:
                others = (name for name in self._world.names)
                is_true = all(
                    truth.held(["no speaker", "apart"], name, entry.begin, entry.end) for name in others
                )
                return "" if is_true else "a speaker has run all the time"
            case Kind.SERVICE:
                for key, end in entry.services.items():
                    if not truth.held(
                        ["only doubtful pods"], key, entry.begin - self._find_delay(entry), end
                    ):
                        return f"{key} had a pod on a working node"
        return ""

    def _find_delay(self, entry: Incident) -> float:
        """Return how old a witness's knowledge of the pods may have been."""
        spans = (span for name in self._world.names for span in self._truth.find(["no API", "frozen"], name))
        stale = (entry.begin - span.begin for span in spans if span.begin <= entry.begin <= span.end + SLACK)
        return RETURN_TIME + max(stale, default=0.0)

    def _find_missing(self, record: Iterable[Incident]) -> Iterator[str]:
        world, truth = self._world, self._truth

        def is_covered(kind: Kind, subject: str, span: Span, delay: float = SLACK) -> bool:
            own = (each for each in record if each.kind == kind and subject in (each.subject, *each.services))
            spans = _join((Span(each.begin, each.services.get(subject) or each.end) for each in own), SLACK)
            return any(each.begin <= span.begin + delay and each.end >= span.end - SLACK for each in spans)

        def is_watched(span: Span, subject: str = "") -> bool:
            return not truth.held(["no majority"], "", span.begin - WRITE_TIME, span.end + SLACK) and any(
                name != subject and not truth.held(["apart"], name, span.begin - WRITE_TIME, span.end + SLACK)
                for name in truth.list_witnesses(span)
            )

        for name in world.names:
            faults = [
                (span, SURE_TIME, SLACK) for span in truth.find(["no kubelet", "paused", "apart"], name)
            ]
            faults += (
                (span, SURE_HANG_TIME, WIDE_SLACK)
                for span in truth.find(["frozen"], name)
                if not truth.held(["no speaker"], name, span.begin, span.begin)  # only a speaker shows a hang
            )
            for span, shortest, delay in faults:
                was_running = not truth.held(["no speaker"], name, span.begin - WRITE_TIME, span.begin - 0.01)
                # A speaker that has announced its stop is not missed.
                was_running &= not truth.held(["stopped"], name, span.begin, span.begin + SLACK)
                is_required = span.end - span.begin >= shortest and was_running and is_watched(span, name)
                late, early = (
                    DEAF_SLACK * truth.held(["deaf"], name, at, at) for at in (span.begin, span.end)
                )
                silent = Span(span.begin, span.end - early)
                if is_required and not is_covered(Kind.NODE, name, silent, max(late, delay)):
                    yield f"the record lacks that {name} has failed from {span.begin:.1f} to {span.end:.1f}"
        for span in truth.find(["no LAN"]):
            is_seen = len(truth.list_witnesses(Span(span.begin, span.end + 60))) == len(world.names) > 2
            is_alone = (
                sum(event.at < span.end + 60 and span.begin - 10 < event.end for event in world.story.events)
                == 1
            )
            if (
                span.end - span.begin >= SURE_TIME
                and is_seen
                and is_alone
                and not is_covered(Kind.NETWORK, "", span)
            ):
                yield f"the record lacks the outage of the LAN from {span.begin:.1f} to {span.end:.1f}"
        for key in (f"s{number}" for number in range(len(world.site.services))):
            for span in truth.find(["no pod"], key):
                first = set(world.names[:1]) & set(
                    truth.list_witnesses(Span(0.0 + WRITE_TIME / 2 + 2, span.end))
                )
                is_seen = any(
                    not truth.held(["no API"], name, span.begin - SLACK, span.end + SLACK) for name in first
                )
                if span.end - span.begin >= SURE_TIME and is_seen and not is_covered(Kind.SERVICE, key, span):
                    yield f"the record lacks the gap of {key} from {span.begin:.1f} to {span.end:.1f}"
        recorded = Counter[str]()
        for key, counts in (item for each in record for by in each.resets.values() for item in by.items()):
            recorded[key] += counts.reset
        made = Counter(key for _, key, _ in self._resets)
        # The manual says that the counts are only those of the first speakers.
        witnesses = sorted(world.names)[:MAX_WITNESSES]
        counted = ((name, key, at) for name, key, at in self._resets if name in witnesses)
        sure = Counter(key for name, key, at in counted if not truth.held(["no witness"], name, at, inf))
        if not sure <= recorded <= made:
            yield f"the record has the resets {dict(recorded)} instead of {dict(made)}"


def _join(spans: Iterable[Span], gap: float) -> list[Span]:
    joined: list[Span] = []
    for span in sorted(spans, key=lambda each: each.begin):
        if joined and span.begin <= joined[-1].end + gap:
            joined[-1].end = max(joined[-1].end, span.end)
        else:
            joined.append(Span(span.begin, span.end))
    return joined


def _check_times(entry: Incident, end: float, faults: Iterable[Span]) -> str:
    """Check that a fault has lasted from a known begin, and until a known end."""
    overlapping = [each for each in faults if each.begin <= end and entry.begin <= each.end + RETURN_TIME]
    if not overlapping:
        return "nothing has failed then"
    slack = OUTAGE_SLACK if entry.kind == Kind.NETWORK else SLACK
    if not entry.is_begin_unknown and entry.begin < overlapping[0].begin - slack:
        return f"the fault began only at {overlapping[0].begin:.1f}"
    if not entry.is_end_unknown and end > overlapping[-1].end + RETURN_TIME:
        return f"the fault was over at {overlapping[-1].end:.1f}"
    if len(overlapping) > 1 and not (entry.is_begin_unknown or entry.is_end_unknown):
        return "these were several faults"
    return ""


def _measure_sure_overlap(one: Incident, other: Incident) -> float:
    if one.kind == Kind.SERVICE:
        shared = one.services.keys() & other.services.keys()
        end = max((min(one.services[key], other.services[key]) for key in shared), default=0.0)
    else:
        end = min(one.end, other.end)
    is_sure = not any(each.is_begin_unknown or each.is_end_unknown for each in (one, other))
    return end - max(one.begin, other.begin) if is_sure and one.kind != Kind.CLUSTER else 0.0


def _list_facts(entry: Incident) -> tuple[object, ...]:
    unknown = entry.is_begin_unknown, entry.is_end_unknown
    return entry.kind, entry.subject, entry.begin, entry.end, entry.cause, entry.is_planned, unknown


def _show(entry: Incident) -> str:
    begin = f"{'>' * entry.is_begin_unknown}{entry.begin:.1f}"
    names = entry.services if entry.kind == Kind.SERVICE else entry.nodes or entry.subject
    return f"[{entry.kind} {names} {entry.cause} from {begin} to {'<' * entry.is_end_unknown}{entry.end:.1f}]"
