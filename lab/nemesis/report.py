"""Prints the result of the chaos test (the nemesis): a summary, and for a failure its faults and frames.

A violation is harm to traffic that no documented limit allows.  Times are seconds since the clients started.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from typing import Final

from lab.nemesis.events import Kind
from lab.nemesis.harm import Harm
from lab.nemesis.history import BUSY_SHARE, EventRun, Frame, History
from lab.nemesis.network import Network
from lab.nemesis.verdict import Verdict, count_tolerable
from speaker.features.persistence.kernel.layout import Signal

MAX_SHOWN_VIOLATIONS: Final = 5
"""Number of violations that a report shows with their frames."""
SAME_CAUSE_INTERVAL: Final = 1.0
"""Violations of one kind within this many seconds probably have one cause, so only the first is shown."""
MAX_SHOWN_FRAMES: Final = 24
TRAILING_TIME: Final = 0.05
"""Seconds after a violation whose frames are shown, too."""
_SIGNALS: Final = {int(signal): signal.name for signal in Signal}
"""The names of the signals that Crier's BPF program puts into the TTL of frames between nodes."""


def describe_network(network: Network) -> str:
    settings = asdict(network).items()
    return ", ".join(name if value is True else f"{name} {value}" for name, value in settings if value)


def count_busy_events(history: History) -> int:
    """Return the number of events in rounds during which all cores were busy."""
    return sum(load.events for load in history.loads if load.busy >= BUSY_SHARE)


def summarize(history: History, verdict: Verdict) -> str:
    """Return one line with the counts of a run."""
    allowed = ", ".join(f"{name} {count}" for name, count in sorted(verdict.allowed.items())) or "none"
    outgoing = sum(bool(each.node) for each in history.flow_starts)
    return (
        f"{len(history.event_runs)} events in {history.end - history.begin:.0f} s, "
        f"{count_busy_events(history)} with all cores busy, {len(history.reboots)} planned reboots; "
        f"{len(history.flow_starts)} flows, "
        f"{outgoing} of them from pods, {len(history.frames)} frames; "
        f"{len(history.broken_connections)} connections ended, "
        f"{len(history.lost_datagrams)} datagrams lost; "
        f"limits: {allowed}; tolerated: {len(verdict.tolerated)} of at most {count_tolerable(history)}; "
        f"violations: {len(verdict.violations)}"
    )


def describe_failure(history: History, verdict: Verdict) -> Iterator[str]:
    """Yield the lines that show the seed, its events, and the first violations of each kind."""
    yield f"seed {history.seed}: {describe_network(history.network)}"
    yield from (describe_event_run(run, history) for run in sorted(history.event_runs))
    yield from describe_harms(verdict.violations, history)


def describe_harms(harms: Sequence[Harm], history: History) -> Iterator[str]:
    """Yield the lines that count the harms of each kind, and show the first ones."""
    for kind, count in Counter(harm.kind for harm in harms).items():
        yield f"{count} times: {kind}"
        shown: list[Harm] = []
        for harm in harms:
            if (
                harm.kind is kind
                and len(shown) < MAX_SHOWN_VIOLATIONS
                and (not shown or harm.at > shown[-1].at + SAME_CAUSE_INTERVAL)
            ):
                shown.append(harm)
                yield from describe_harm(harm, history)


def describe_event_run(run: EventRun, history: History) -> str:
    event = run.event
    words = [event.kind, event.service, event.node, f"{event.share:.0%}" if event.share else ""]
    starts = (
        each for each in history.speaker_starts if each.node == event.node and run.begin <= each.at <= run.end
    )
    words += ["(the last release starts)" for start in starts if start.is_old]
    for reboot in history.reboots:
        if reboot.node == event.node and event.kind is Kind.REBOOT and run.begin <= reboot.begin <= run.end:
            steps = ("cordoned", "evicted", "exited", "stopped", "off", "on")
            words += [f"{step} {getattr(reboot, step) - history.begin:.3f}" for step in steps]
    begin, end = run.begin - history.begin, run.end - history.begin
    return f"  {begin:8.3f} to {end:8.3f}  {' '.join(filter(None, words))}"


def describe_harm(harm: Harm, history: History) -> Iterator[str]:
    """Yield the lines for one violation: its flow, and that flow's last frames."""
    yield f"  at {harm.at - history.begin:.3f}: {harm.detail}"
    if harm.flow is None:
        return
    start = harm.flow.start
    ends = f"from port {start.port} to {start.vip}"
    if harm.flow.is_outgoing:
        ends = f"from {start.vip} on {start.node} to port {start.port}"
    yield (
        f"    {start.protocol} {ends}, open since "
        f"{start.at - history.begin:.3f}, needs {', '.join(sorted(harm.needed_nodes))}"
    )
    frames = [frame for frame in harm.flow.frames if frame.at <= harm.at + TRAILING_TIME]
    yield from (describe_frame(frame, history) for frame in frames[-MAX_SHOWN_FRAMES:])


def describe_frame(frame: Frame, history: History) -> str:
    what = _SIGNALS.get(frame.ttl, "request") if frame.to_vip else "answer"
    numbers = f"{frame.number or ''}" + (f" ack {frame.acknowledged}" if frame.acknowledged else "")
    return (
        f"    {frame.at - history.begin:9.4f}  {frame.sender:>7} > {frame.receiver:<7} {what:<8} "
        f"{frame.size:>4} bytes {frame.flags:<2} {numbers}"
    ).rstrip()
