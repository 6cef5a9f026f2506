"""Checks that a failover takes no longer than `--failover-time` says, and that no node keeps failing.

The speakers detect failures by pings: a few speakers (the watchers) ping each node, and another node takes
over its addresses if the replies stop.  Each function with `@check` is one check of `crier doctor`, and
yields a `Finding` with its severity, text, remedy and nodes.

In a speaker's report, the `dataplane` part describes the
process that sends the pings, and `keeping` is the state of connection persistence, which keeps connections
open when an address moves.  The grade `seen` says that a finding's cause was observed.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from crier.diagnosis.checks.survey import Survey, check
from crier.diagnosis.finding import Finding, make_subjects
from crier.documents.profiles import MIN_SILENCES
from crier.ops.remedies import Remedy, node_remedy
from crier.ops.silences import SILENCE_LIFETIME
from crier.ops.text import format_age, short_list

STARTUP_GRACE_PERIOD: Final = 30.0
"""Seconds that a new speaker gets to start connection persistence, before its absence is reported."""


@check("silences")
def node_keeps_going_silent(survey: Survey) -> Iterator[Finding]:
    """Report the nodes that have gone silent several times lately, even if no VIP has moved."""
    reports = [
        (node, silences)
        for document in survey.cluster.speaker_reports.values()
        for node, silences in document.dataplane.silences.items()
        if silences.count >= MIN_SILENCES and node in survey.existing_nodes
    ]
    if not reports:
        return
    reports.sort(key=lambda report: (-report[1].count, -report[1].longest, report[0]))
    nodes = list(dict.fromkeys(node for node, _ in reports))
    worst_node, worst = reports[0]
    subject = f"each went silent repeatedly, {worst_node}" if nodes[1:] else "went silent"
    yield Finding(
        "warning",
        f"{subject} {worst.count} times in the last {SILENCE_LIFETIME / 60:.0f} minutes,"
        f" for up to {worst.longest:.1f} s, most recently {format_age(worst.age)}",
        node_remedy("look for link changes, stalls and OOM kills", worst_node, "dmesg", "-T"),
        make_subjects("Node", *nodes),
        grade="possible",
        about=short_list(nodes),
        causes=(
            "a bad cable or switch port",
            "a saturated link",
            "pauses of the machine (VM snapshots, swapping)",
            "crashes of its speaker",
        ),
    )


@check("failover-time")
def short_time_is_not_used(survey: Survey) -> Iterator[Finding]:
    """Report speakers that use the default instead of a shorter `--failover-time`.

    A short time causes more false failovers.  So the speakers use it only if all nodes have connection
    persistence, which makes such a failover harmless.
    """
    documents = survey.cluster.speaker_reports
    slowed = {
        node: document.dataplane
        for node, document in documents.items()
        if document.dataplane.failover_time < document.dataplane.failover_time_in_use
    }
    if not slowed or _has_new_speaker(survey):
        return
    first = next(iter(slowed.values()))
    text = (
        f"--failover-time is {_ms(first.failover_time)}, but the speakers use"
        f" {_ms(first.failover_time_in_use)}: a shorter time needs connection persistence on all nodes"
    )
    without_persistence = _list_without_persistence(survey)
    yield Finding(
        "hint",
        text,
        Remedy("enable connection persistence on all nodes, or remove --failover-time"),
        make_subjects("Node", *without_persistence),
        grade="seen",
        evidence=f"no connection persistence on {short_list(without_persistence)}"
        if without_persistence
        else "",
    )


@check("failover-time")
def takeover_waits_for_hiccups(survey: Survey) -> Iterator[Finding]:
    """Report nodes whose failover waits for `--hiccup-time`, as a false alarm would reset connections."""
    dataplanes = (document.dataplane for document in survey.cluster.speaker_reports.values())
    waiting = [each for each in dataplanes if each.awaited_nodes]
    if not waiting or _has_new_speaker(survey):
        return
    nodes = sorted({node for each in waiting for node in each.awaited_nodes})
    without_persistence = _list_without_persistence(survey)
    where = f"on {short_list(without_persistence)}" if without_persistence else "between some of these nodes"
    yield Finding(
        "hint",
        f"a failover can take over {max(each.hiccup_time for each in waiting):g} s",
        Remedy("make connection persistence work between all nodes, or lower --hiccup-time"),
        make_subjects("Node", *nodes),
        grade="seen",
        about=short_list(nodes),
        evidence=f"without connection persistence {where}, a false alarm would reset connections, so the "
        "speakers first wait whether the node comes back",
    )


@check("pauses")
def pauses_delay_the_failover(survey: Survey) -> Iterator[Finding]:
    """Report nodes whose watchers use a longer timeout, because replies were late in the last ten minutes.

    A watcher cannot tell which side has paused.  If it was cut off itself, all nodes that it watches seem
    late.
    """
    delays: dict[str, float] = {}
    watchers: set[str] = set()
    for watcher, document in survey.cluster.speaker_reports.items():
        # These are the seconds that the watcher adds to the timeout of each node that has paused.
        for node, seconds in document.dataplane.times_for_pauses.items():
            delays[node] = max(seconds, delays.get(node, 0.0))
            watchers.add(watcher)
    if delays:
        nodes = sorted(delays, key=lambda node: (-delays[node], node))
        longest = _ms(delays[nodes[0]])
        yield Finding(
            "hint",
            f"a failover takes up to {longest} longer, because a node or the network has paused",
            Remedy("this ends ten minutes after the last pause; if it recurs, raise --failover-time"),
            make_subjects("Node", *nodes),
            grade="seen",
            about=short_list(nodes),
            evidence=f"replies reached {short_list(sorted(watchers))} late",
        )


def _has_new_speaker(survey: Survey) -> bool:
    """Return whether a speaker may still be starting connection persistence.  An uptime of 0 is unknown."""
    documents = survey.cluster.speaker_reports.values()
    return any(0 < document.dataplane.uptime < STARTUP_GRACE_PERIOD for document in documents)


def _list_without_persistence(survey: Survey) -> list[str]:
    documents = survey.cluster.speaker_reports
    return [node for node, each in documents.items() if not each.keeping.enabled or each.keeping.problem]


def _ms(seconds: float) -> str:
    return f"{1000 * seconds:.0f} ms"
