"""Turns a history and its verdict into text.  Times are seconds since the start of the clients."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import asdict
from typing import Final

from lab.nemesis.checker import Verdict
from lab.nemesis.harm import Harm
from lab.nemesis.history import Act, Frame, History
from lab.nemesis.network import Network
from speaker.features.persistence.kernel.layout import Signal

SHOWN: Final = 5
"""Number of violations that a report shows with their frames."""
APART: Final = 1.0
"""Violations of one kind within so many seconds probably have one cause, so only the first is shown."""
FRAMES: Final = 24
AFTERMATH: Final = 0.05
"""Seconds after a violation whose frames are shown, too."""
BUSY: Final = 0.9
"""Share of the processor time from which all cores count as busy."""
_SIGNALS: Final = {int(signal): signal.name for signal in Signal}


def describe_network(network: Network) -> str:
    settings = asdict(network).items()
    return ", ".join(name if value is True else f"{name} {value}" for name, value in settings if value)


def count_busy_events(history: History) -> int:
    return sum(load.events for load in history.loads if load.busy >= BUSY)


def summarize(history: History, verdict: Verdict) -> str:
    allowed = ", ".join(f"{name} {count}" for name, count in sorted(verdict.allowed.items())) or "none"
    outgoing = sum(bool(each.node) for each in history.opened)
    return (
        f"{len(history.acts)} events in {history.end - history.begin:.0f} s, "
        f"{count_busy_events(history)} with all cores busy; {len(history.opened)} flows, "
        f"{outgoing} of them from pods, {len(history.frames)} frames; "
        f"{len(history.ended)} connections ended, "
        f"{len(history.lost)} datagrams lost; limits: {allowed}; violations: {len(verdict.violations)}"
    )


def describe_failure(history: History, verdict: Verdict) -> Iterator[str]:
    """Yield the lines that show the seed, its events, and the first violations of each kind."""
    yield f"seed {history.seed}: {describe_network(history.network)}"
    yield from (describe_act(act, history) for act in sorted(history.acts))
    for breach, count in Counter(harm.breach for harm in verdict.violations).items():
        yield f"{count} times: {breach}"
        shown: list[Harm] = []
        for harm in verdict.violations:
            if harm.breach is breach and len(shown) < SHOWN and (not shown or harm.at > shown[-1].at + APART):
                shown.append(harm)
                yield from describe_harm(harm, history)


def describe_act(act: Act, history: History) -> str:
    event = act.event
    words = [event.kind, event.service, event.node, f"{event.share:.0%}" if event.share else ""]
    starts = (each for each in history.starts if each.node == event.node and act.begin <= each.at <= act.end)
    words += ["(the last release starts)" for start in starts if start.is_old]
    begin, end = act.begin - history.begin, act.end - history.begin
    return f"  {begin:8.3f} to {end:8.3f}  {' '.join(filter(None, words))}"


def describe_harm(harm: Harm, history: History) -> Iterator[str]:
    yield f"  at {harm.at - history.begin:.3f}: {harm.detail}"
    if harm.flow is None:
        return
    opened = harm.flow.opened
    ends = f"from port {opened.port} to {opened.vip}"
    if harm.flow.is_outgoing:
        ends = f"from {opened.vip} on {opened.node} to port {opened.port}"
    yield (
        f"    {opened.protocol} {ends}, open since "
        f"{opened.at - history.begin:.3f}, needs {', '.join(sorted(harm.needs))}"
    )
    frames = [frame for frame in harm.flow.frames if frame.at <= harm.at + AFTERMATH]
    yield from (describe_frame(frame, history) for frame in frames[-FRAMES:])


def describe_frame(frame: Frame, history: History) -> str:
    what = _SIGNALS.get(frame.ttl, "request") if frame.to_vip else "answer"
    numbers = f"{frame.number or ''}" + (f" ack {frame.acknowledged}" if frame.acknowledged else "")
    return (
        f"    {frame.at - history.begin:9.4f}  {frame.sender:>7} > {frame.receiver:<7} {what:<8} "
        f"{frame.size:>4} bytes {frame.flags:<2} {numbers}"
    ).rstrip()
