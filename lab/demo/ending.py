"""Formats the results at the end of `crier demo`: a few sentences, or a table.

The sentences are for the story, the fixed sequence of faults that runs without `--scenario`.  A scenario has
up to two phases: the fault, and its repair.  With `--compare`, there is one report for each load balancer.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from rich.text import Text

from crier_cli.measuring.picture import BAD, duration
from lab.cluster import ClusterSettings
from lab.demo.report import DemoReport, EventResult

HEADLINES: Final = (
    ("power-off", 0, "A node lost power"),
    ("return", 0, "It booted again"),
    ("hiccup", 0, "A cable hiccuped"),
    ("drain", 0, "Node cordoned"),
    ("drain", 1, "Node uncordoned"),
    ("update", 0, "Speakers upgraded"),
)
"""Each event of the story, with its scenario and the index of its phase."""
WITHOUT_BPF: Final = (
    "`sudo make demo` adds BPF, which keeps open connections when an address moves.\n"
    "Without it, a failover normally waits out a 2 s hiccup; this demo did not wait."
)
MIN_IDLE: Final = 0.1
"""With a smaller share of idle CPU time, programs wait for each other."""


class CpuTime(NamedTuple):
    idle: int
    total: int


def read_cpu() -> CpuTime:
    """Return the ticks of all CPUs since the boot (proc_stat(5))."""
    ticks = [int(word) for word in Path("/proc/stat").read_text(encoding="ascii").split()[1:9]]
    return CpuTime(ticks[3] + ticks[4], sum(ticks))


def warn_if_busy(reports: Iterable[DemoReport], before: CpuTime, after: CpuTime) -> list[Text]:
    """Return a warning if this machine was so busy that the measurements cannot be trusted."""
    phases = [phase for report in reports for scenario in report.scenarios for phase in scenario.phases()]
    late = max((max(phase.client_late_ms, phase.backend_late_ms) for phase in phases), default=0)
    idle = (after.idle - before.idle) / max(1, after.total - before.total)
    if not phases or (not late and idle >= MIN_IDLE):
        return []
    why = f"test packets were up to {duration(late)} late" if late else f"its CPUs were {1 - idle:.0%} busy"
    return [Text(f"This machine was too busy to measure: {why}.", "bold yellow")]


def summarize_story(reports: Mapping[str, DemoReport], *, has_bpf: bool = True) -> list[Text]:
    """Return one line for each event of the story, with the worst figures of each load balancer."""
    lines: list[Text] = []
    for number, (name, index, headline) in enumerate(HEADLINES, 1):
        results = [
            [each.phases()[index] for each in report.scenarios if each.name == name and each.phases()[index:]]
            for report in reports.values()
        ]
        if all(results):
            title = f"{number} {headline}:"  # the number is its mark in the picture
            brief = len(reports) > 1
            cells = (f"{_summarize_event(phases, brief=brief, has_bpf=has_bpf):28} " for phases in results)
            lines.append(Text.assemble((f"{title:22}", "bold"), *cells))
            if name == "power-off" and not brief:
                text = _summarize_new_connections(results[0])
                lines.append(Text.assemble((f"{'  New connections:':22}", "bold"), text))
    if lines and len(reports) > 1:
        lines.insert(0, Text(" " * 22 + "".join(f"{name:29}" for name in reports), "bold"))
    return lines


def describe_settings(settings: ClusterSettings) -> Text:
    """Name the settings of the story that are not the defaults."""
    changed = ["`balance`"] * settings.balance
    changed += ["`PreferSameNode`"] * (not all(service.any_pod for service in settings.services))
    return Text(
        f"It ran with {' and '.join(changed) or 'the default settings and a default Service'}.", "dim"
    )


def _summarize_new_connections(phases: Sequence[EventResult]) -> str:
    """Return the time from an event until the last new connection that failed."""
    failed = [vip.requests_failed_ms for phase in phases for vip in phase.vips if vip.requests_lost]
    return f"none failed after {duration(max(failed))}" if failed else "none failed"


def _summarize_event(phases: Sequence[EventResult], *, brief: bool, has_bpf: bool) -> str:
    """Return the longest outage and the fewest kept connections of all runs of one event."""
    outage = max(phase.outage_ms for phase in phases)
    gap = f"{duration(outage)} outage" if outage else "no outage"
    if not has_bpf and any(phase.has_moved_vip for phase in phases):
        # Connection persistence is off, so the number of connections says nothing about it.
        return f"{gap}, the address moved to {' and '.join(phases[-1].vips[0].after) or 'no node'}"
    counts = max((phase.connections for phase in phases), key=lambda counts: counts.reset)
    kept = (
        f"{counts.open - counts.reset}{'/' if brief else ' of '}{counts.open}"
        if counts.reset
        else f"all {counts.open}"
    )
    return f"{gap}, {kept}{'' if brief else ' connections'} kept" if counts.open else gap


def tabulate(reports: Mapping[str, DemoReport]) -> Iterator[Text]:
    """Yield the lines of a table with the effect of each event on each Service address."""
    for system, report in reports.items():
        if not report.scenarios:
            continue
        yield Text()
        yield Text(f"{system:41}outage  last failed  connections    ARP", "dim")
        yield Text(f"{'':23}{'from':8}{'to':14}ms  request, ms        reset gap,ms", "dim")
        for phase in (phase for scenario in report.scenarios for phase in scenario.phases()):
            yield Text(phase.event, "bold")
            for vip in phase.vips:
                failed = f"{vip.requests_failed_ms:.0f}" if vip.requests_lost else "-"
                reset = f"{vip.connections_reset}/{vip.connections_open}" if vip.connections_open else "-"
                gap = "-" if vip.arp_gap_ms is None else f"{vip.arp_gap_ms:.0f}"
                before, after = (
                    nodes[0] if len(nodes) == 1 else f"{len(nodes)} nodes"
                    for nodes in (vip.before, vip.after)
                )
                figures = f"{vip.outage_ms:8.0f}{failed:>13}{reset:>13}{gap:>7}"
                yield Text(f"  {vip.address:21}{before:8}{after:8}{figures}", "" if vip.healthy else BAD)
            if phase.outgoing is not None:
                yield Text(f"  {phase.outgoing.describe()}", BAD if phase.outgoing.problem() else "")
