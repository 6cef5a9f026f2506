"""Decides for which failed nodes the controller makes the pods unready.  Does no I/O.

Kubernetes does this itself, but only 40 to 50 seconds after a node has failed.  The speakers notice it after
their `--hiccup-time`, and each writes a *report* into its Lease.  `driver.py` calls `decide` after each
change of the reports.

A wrong decision would take working pods out of all Services.  So it needs reports from a majority of all
speakers: three of five.  With 1,000 nodes, that would be 501 writes to the API.  So in a large cluster, only
`REPORTERS` (30) speakers are *chosen* to report each node, and two thirds of them are enough.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from math import inf
from typing import Final

from crier.kube.model.node_report import REPORTERS

REPORT_LIFETIME: Final = 15.0
"""Seconds for which a report that a node is down counts.  An older failure is left to Kubernetes."""
MAX_TIME_DIFFERENCE: Final = 5.0
"""Largest difference in seconds between the reports about one failure.  Speakers notice it within a second
of each other, but their clocks differ.  A speaker that is cut off from the API leaves its old report behind,
which must not count together with the reports about a later failure."""
API_RECOVERY_DELAY: Final = 3.0
"""Seconds for which the API must have been available before the controller acts.  After an outage, the
reports of speakers may be old.
"""
MIN_REPORTS: Final = 2
"""Smallest number of speakers that can cause an action, even if only one speaker should run."""
CHOSEN_REPORTS: Final = 2 * REPORTERS // 3
"""Number of a node's chosen reporters that cause an action."""
NODES_PER_FAILURE: Final = 3
"""The controller acts for at most one in this many nodes.  More failures suggest a network partition."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """The state of the cluster on which a decision is based."""

    reports: Mapping[str, Mapping[str, float]]
    """For each speaker, by the name of its node: the nodes that it reports as down, and the Unix time."""
    chosen: AbstractSet[str] = frozenset()
    """The speakers that report only the nodes for which they are chosen.  The others report all."""
    speakers: int
    """Number of speakers that should run, including those on failed nodes."""
    nodes: Mapping[str, bool]
    """All nodes in Kubernetes, and whether Kubernetes considers them ready."""
    handled: AbstractSet[str] = frozenset()
    """Nodes whose pods the controller has made unready, until their speakers are reachable again."""
    api_failed_at: float = -inf
    """Unix time of the last request to which the API did not respond."""


@dataclass(frozen=True, slots=True)
class Decision:
    """What the controller must do about the pods of failed and returned nodes."""

    make_unready: Mapping[str, float] = field(default_factory=dict)
    """Nodes whose pods must become unready, and the Unix time of the newest report."""
    make_ready: tuple[str, ...] = ()
    """Nodes that have returned, so that their pods can be ready again."""
    refused: Mapping[str, str] = field(default_factory=dict)
    """Nodes that are down, but whose pods stay ready, with the reason."""
    again_at: float = inf
    """Unix time at which the decision can change although the evidence is the same."""


def count_required_reports(speakers: int) -> int:
    """Return the number of reports about a node that cause an action."""
    return max(speakers // 2 + 1, MIN_REPORTS)


def decide(evidence: Evidence, max_nodes_down: int, now: float) -> Decision:
    """Return the actions that follow from the evidence.  `now`: the Unix time."""
    failure_times = _find_new_failures(evidence, now)
    reported = find_nodes_reported_down(evidence)
    ready = {name for name, is_ready in evidence.nodes.items() if is_ready}
    # Nothing is to do for a node that Kubernetes has given up itself, or that is handled already.
    down = sorted((failure_times.keys() & ready) - evidence.handled)
    returned = tuple(sorted(name for name in evidence.handled if name not in reported))
    if not down:
        return Decision(make_ready=returned)
    if not evidence.speakers:
        reason = "the DaemonSet in --speaker-daemonset does not exist, so the number of speakers is unknown"
        return Decision(make_ready=returned, refused=dict.fromkeys(down, reason))
    limit = min(len(evidence.nodes) // NODES_PER_FAILURE, max_nodes_down)
    total = len(evidence.handled & ready) + len(down)
    if total > limit:
        reason = (
            f"{total} of {len(evidence.nodes)} nodes are down, and the limit is {limit} "
            f"(a third of the nodes, and --max-nodes-down={max_nodes_down})"
        )
        return Decision(make_ready=returned, refused=dict.fromkeys(down, reason))
    if abs(now - evidence.api_failed_at) < API_RECOVERY_DELAY:  # if it is far ahead, the clock was set back
        return Decision(make_ready=returned, again_at=evidence.api_failed_at + API_RECOVERY_DELAY)
    return Decision(make_unready={name: failure_times[name] for name in down}, make_ready=returned)


def find_nodes_reported_down(evidence: Evidence) -> set[str]:
    """Return the nodes that enough speakers report as down, however old the reports are."""
    chosen = {name: down for name, down in evidence.reports.items() if name in evidence.chosen}
    majority = count_required_reports(evidence.speakers)
    by_all = _group_by_node(evidence.reports, evidence.nodes)
    by_chosen = _group_by_node(chosen, evidence.nodes)
    reported = {node for node, times in by_all.items() if len(times) >= majority}
    return reported | {node for node, times in by_chosen.items() if len(times) >= CHOSEN_REPORTS}


def _find_new_failures(evidence: Evidence, now: float) -> dict[str, float]:
    """Return the nodes that enough speakers have just reported, each with the time of the newest report."""
    # By chance, most chosen reporters of a node can be on the smaller side of a partition.  Such speakers
    # report over a third of the 30 nodes for which they are chosen, so their reports do not count.
    plausible = {
        speaker: down
        for speaker, down in evidence.reports.items()
        if speaker in evidence.chosen and len(down) <= REPORTERS // NODES_PER_FAILURE
    }
    majority = count_required_reports(evidence.speakers)
    by_all = _find_recent(_group_by_node(evidence.reports, evidence.nodes), majority, now)
    return by_all | _find_recent(_group_by_node(plausible, evidence.nodes), CHOSEN_REPORTS, now)


def _group_by_node(
    reports: Mapping[str, Mapping[str, float]], nodes: Container[str]
) -> dict[str, list[float]]:
    """Return the times of the reports about each node.  A speaker has none about its own node."""
    times: dict[str, list[float]] = {}
    for speaker, down in reports.items():
        if speaker in nodes:  # otherwise it is the Lease of a deleted node
            for name, at in down.items():
                if name != speaker:
                    times.setdefault(name, []).append(at)
    return times


def _find_recent(times: Mapping[str, list[float]], needed: int, now: float) -> dict[str, float]:
    """Return the nodes with enough reports from about the same time just now, and the time of the newest."""
    failure_times: dict[str, float] = {}
    for name, reported in times.items():
        last = max((at for at in reported if at <= now + MAX_TIME_DIFFERENCE), default=-inf)
        count = sum(last - MAX_TIME_DIFFERENCE <= at <= last for at in reported)
        if now - last <= REPORT_LIFETIME and count >= needed:
            failure_times[name] = last
    return failure_times
