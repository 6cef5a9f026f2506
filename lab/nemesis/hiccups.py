"""Checks in the records of a chaos test (the nemesis) that a short silence leaves no lasting harm.  No I/O.

1. After a node's hiccup, each of its UDP flows is on that node again, and so has its pod and source address.
2. No speaker reports the node as down, which would take its pods out of their Services.

`checker.py` already demands that the node's connections survive.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from lab.nemesis.events import Kind
from lab.nemesis.flows import Flow
from lab.nemesis.harm import Harm, HarmKind
from lab.nemesis.health import RECOVERY_TIME, Health, Span
from lab.nemesis.history import History

HICCUP_TIME: Final = 2.0
"""The longest silence in seconds for which the manual promises that."""
RETURN_TIME: Final = 1.5
"""Seconds after the silence within which the flows must be back."""
REPORT_DELAY: Final = 2.0
"""Seconds by which a busy speaker's report may follow the silence."""


def find_strayed_flows(flows: Collection[Flow], history: History, health: Health) -> Iterator[Harm]:
    """Yield a harm for each UDP flow that has not returned after a hiccup that no other fault overlaps."""
    network = history.network
    smallest_mtu = min(map(network.mtu_of, network.nodes))
    for node, (begin, end) in _list_lone_hiccups(history, health):
        deadline = end + RETURN_TIME
        for flow in flows:
            if not flow.is_udp or flow.find_servers(begin) != {node}:
                continue
            reply, request = flow.list_replies(deadline + RECOVERY_TIME)[-1], flow.frames[0]
            if reply.at > deadline and reply.sender != node and request.size <= smallest_mtu:
                yield Harm(reply.at, HarmKind.STRAYED, f"it is on {reply.sender}", flow, frozenset([node]))


def _list_lone_hiccups(history: History, health: Health) -> Iterator[tuple[str, Span]]:
    """Yield each short silence with its node, if all nodes ran this release undisturbed around it."""
    nodes, longest = history.network.nodes, min(HICCUP_TIME, history.network.wait - RECOVERY_TIME)
    for node in nodes:
        for silence in health.list_outages(node):
            before, after = silence.begin - RETURN_TIME, silence.end + RETURN_TIME + RECOVERY_TIME
            is_alone = (
                all(health.is_undisturbed(other, before, after) for other in nodes if other != node)
                and health.is_undisturbed(node, before, silence.begin - RECOVERY_TIME)
                and health.is_undisturbed(node, silence.end + 2 * RECOVERY_TIME, after)
            )
            has_changes = any(
                health.has_event(each, kind, before, after)
                for each in nodes
                for kind in (Kind.POWER, Kind.REBOOT, Kind.PROXY)
            )
            is_mixed = any(start.is_old and start.at < after for start in history.speaker_starts)
            if silence.end - silence.begin <= longest and is_alone and not has_changes and not is_mixed:
                yield node, silence


def find_hasty_reports(history: History, health: Health) -> Iterator[Harm]:
    """Yield a harm for each report that a node is down, unless it or its reporter had a longer fault."""
    for at, reporter, node in history.down_reports:
        starts = [start for start in history.speaker_starts if start.node == reporter and start.at <= at]
        is_old = bool(starts) and starts[-1].is_old
        if not is_old and health.measure_fault(node, reporter, at - REPORT_DELAY, at) <= HICCUP_TIME:
            yield Harm(at, HarmKind.HASTY_REPORT, f"{reporter} has reported {node}")
