"""Stores the samples of `bench/failover.py`, and prints them as a table."""

from __future__ import annotations

import json
import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

SYSTEMS: Final = (
    "crier",
    "crier-20ms",
    "crier-10ms",
    "crier-2s",
    "metallb",
    "keepalived",
    "keepalived-30ms",
    "keepalived-10ms",
)
MANY: Final = 10
"""Number of nodes in the rows with a larger cluster."""
HICCUPS: Final = {
    "hiccup-cut": "a node is cut off",
    "hiccup-pause": "a node stands still",
    "hiccup-switch": "the switch is silent",
}
_KERNELS: Final = "the VIP is an address of the kernel, which goes with keepalived"
NOT_MEASURED: Final = {
    **{
        (name, scenario): why
        for name in ("keepalived", "keepalived-30ms", "keepalived-10ms")
        for scenario, why in {
            "kill": _KERNELS,
            "kill-30s": _KERNELS,
            "kill-4min": _KERNELS,
            "stop": _KERNELS,
            "cordon": _KERNELS,
            "kill-power-off": _KERNELS,
            "carrier": "in the lab, it has only one network",
            "carrier-only": "VRRP uses the interface of the VIP, so the result is that of the silent cut",
            "power-off-flood": "the kernel answers ARP queries for it",
            "update": _KERNELS,
            "control": _KERNELS,
            "control-hangs": _KERNELS,
            "api-hangs": _KERNELS,
            "stalls": _KERNELS,
            "udp-blocked": "it does not use gossip",
            "udp-blocked-one": "it does not use gossip",
        }.items()
    },
    ("metallb", "control"): "its speaker is one process",
    ("metallb", "control-hangs"): "its speaker is one process",
    (
        "metallb",
        "carrier",
    ): "it does not check the link; no node answered within 40 s",
}


@dataclass(frozen=True, slots=True)
class Sample:
    """The measurements of one fault, or of the end of a fault.  Times are in milliseconds."""

    system: str
    nodes: int
    service: str
    scenario: str
    number: int
    undone: bool
    """True if the sample was measured after the end of the fault, for example when the node had returned."""
    at: float
    """Time in seconds of CLOCK_MONOTONIC at which the fault began or was ended.  `clock` is the same moment
    as time of day, as in the programs' logs."""
    clock: str
    node: str
    outage: float
    """The longest time without an answered probe."""
    lost: int
    unanswered: float
    """The longest time without an answer to ARP queries."""
    shared: float
    """The longest time in which two nodes answered ARP queries for the VIP."""
    connections: int
    """Number of long-lived TCP connections before the fault."""
    reset: int
    """Number of long-lived TCP connections that were reset."""
    steady: float
    """Time until the lab was steady, including `HOLD`."""
    client_late: float
    """The longest delay of the client's event loop.  The error of the other times can be as large as this
    value."""
    backend_late: float
    """The longest time for which a probe waited in a backend's socket before the backend read it."""
    load: float
    moves: int = 0
    """How often another node than `node` began to answer ARP queries for the VIP."""
    seconds: float = 0.0
    """Length of a hiccup."""


Figure = Callable[[Sample], float | None]


@dataclass(frozen=True, slots=True)
class Line:
    """A line of the result table."""

    what: str
    scenarios: tuple[str, ...]
    undone: bool
    figure: Figure
    """Function that returns the value: milliseconds, probes or connections; None if the system has no such
    value."""
    nodes: int = 3
    service: str = "web"
    adds: bool = False
    """True if the line shows the sum of all values, and the number of open connections."""


def _resets(sample: Sample) -> float | None:
    return sample.reset if sample.connections else None


LINES: Final = (
    Line("power-off: client's outage", ("power-off",), False, lambda s: s.outage),
    Line("same, 10 nodes: client's outage", ("power-off",), False, lambda s: s.outage, MANY),
    Line(
        "same, 3 nodes, ARP flood: client's outage", ("power-off-flood",), False, lambda s: s.outage
    ),
    Line("SIGKILL: new ARP queries get no answer", ("kill",), False, lambda s: s.unanswered),
    Line("SIGKILL, 10 nodes: new ARP queries get no answer", ("kill",), False, lambda s: s.unanswered, MANY),
    Line("SIGKILL, IPv6: new queries get no answer", ("kill",), False, lambda s: s.unanswered, 3, "web6"),
    Line("speaker away for 30 s: ARP gap", ("kill-30s",), False, lambda s: s.unanswered),
    Line("speaker away for 4 min: ARP gap", ("kill-4min",), False, lambda s: s.unanswered),
    Line("SIGKILL: probes lost, MAC in the ARP cache", ("kill",), False, lambda s: s.lost),
    Line("control plane killed: ARP gap", ("control",), False, lambda s: s.unanswered),
    Line("control plane hangs for 10 s: ARP gap", ("control-hangs",), False, lambda s: s.unanswered),
    Line("API server hangs for 10 s: ARP gap", ("api-hangs",), False, lambda s: s.unanswered),
    Line("SIGTERM: ARP gap", ("stop",), False, lambda s: s.unanswered),
    Line("SIGTERM: probes lost", ("stop",), False, lambda s: s.lost),
    Line("SIGTERM on a cordoned node: ARP gap", ("cordon",), False, lambda s: s.unanswered),
    Line("SIGTERM on a cordoned node: connections reset", ("cordon",), False, _resets),
    Line("SIGKILL, then power-off: client's outage", ("kill-power-off",), False, lambda s: s.outage),
    Line("SIGKILL, then power-off: connections reset", ("kill-power-off",), False, _resets),
    Line("speaker starts again: probes lost", ("kill", "stop"), True, lambda s: s.lost),
    Line("silent cut: client's outage", ("partition",), False, lambda s: s.outage),
    Line("same, 10 nodes: client's outage", ("partition",), False, lambda s: s.outage, MANY),
    Line("cut node returns: two owners answer", ("partition",), True, lambda s: s.shared),
    Line("cut node returns: probes lost", ("partition",), True, lambda s: s.lost),
    Line("same, 10 nodes: two owners answer", ("partition",), True, lambda s: s.shared, MANY),
    Line("same, 10 nodes: probes lost", ("partition",), True, lambda s: s.lost, MANY),
    Line("carrier loss: client's outage", ("carrier",), False, lambda s: s.outage),
    Line("carrier back: two owners answer", ("carrier",), True, lambda s: s.shared),
    Line("carrier back: probes lost", ("carrier",), True, lambda s: s.lost),
    Line("the only link lost: client's outage", ("carrier-only",), False, lambda s: s.outage),
    Line("the only link back: two owners answer", ("carrier-only",), True, lambda s: s.shared),
    Line("the only link back: probes lost", ("carrier-only",), True, lambda s: s.lost),
    Line("hiccups of 0.1 to 3 s: connections that end", tuple(HICCUPS), False, _resets, adds=True),
    *(Line(f"of these, {what}", (name,), False, _resets, adds=True) for name, what in HICCUPS.items()),
    *(
        Line(f"{what}: {unit}", (scenario,), False, figure)
        for what, scenario in (
            ("speakers stall for 0.1 to 0.5 s", "stalls"),
            ("nodes pause for 50 ms", "pauses-50ms"),
            ("a node pauses ten times for 150 ms", "pauses-150ms"),
            ("UDP blocked on all nodes", "udp-blocked"),
            ("UDP blocked on one node", "udp-blocked-one"),
            ("all CPUs are busy for ten minutes", "busy"),
        )
        for unit, figure in (
            ("moves of the VIP", lambda s: s.moves),
            ("two owners answer", lambda s: s.shared),
            ("ARP gap", lambda s: s.unanswered),
            ("connections reset", _resets),
        )
    ),
    *(
        Line(f"{what}{where}: connections reset", (scenario,), undone, _resets, nodes, service)
        for what, scenario, undone in (
            ("power-off", "power-off", False),
            ("SIGKILL", "kill", False),
            ("speaker starts again after SIGKILL", "kill", True),
            ("speaker away for 30 s", "kill-30s", False),
            ("speaker starts again after 30 s", "kill-30s", True),
            ("speaker away for 4 min", "kill-4min", False),
            ("speaker starts again after 4 min", "kill-4min", True),
            ("SIGTERM", "stop", False),
            ("speaker starts again after SIGTERM", "stop", True),
            ("rolling update", "update", False),
            ("control plane killed", "control", False),
            ("control plane hangs", "control-hangs", False),
            ("API server hangs", "api-hangs", False),
        )
        for where, nodes, service in (("", 3, "web"), (", 10 nodes", MANY, "web"), (", IPv6", 3, "web6"))
    ),
)  # fmt: skip


def table(samples: Sequence[Sample]) -> str:
    """Return median, worst value and number of runs for every line and system, as Markdown."""
    systems = [name for name in SYSTEMS if any(s.system == name for s in samples)]
    lines = [
        f"| ms, or probes; median / worst (runs) | {' | '.join(systems)} |",
        "|---" * (len(systems) + 1) + "|",
    ]
    for line in LINES:
        cells = []
        for system in systems:
            found = [
                (figure, s.connections)
                for s in samples
                if (s.system, s.nodes, s.service, s.undone) == (system, line.nodes, line.service, line.undone)
                and s.scenario in line.scenarios
                and (figure := line.figure(s)) is not None
            ]
            values = [figure for figure, _ in found]
            if not values:
                cells.append("-")
            elif line.adds:
                cells.append(f"{sum(values):.0f} of {sum(count for _, count in found)} ({len(values)})")
            else:
                cells.append(f"{statistics.median(values):.0f} / {max(values):.0f} ({len(values)})")
        if any(cell != "-" for cell in cells):
            lines.append(f"| {line.what} | {' | '.join(cells)} |")
    lines += ["", *_reasons(systems)]
    running = (s for s in samples if s.scenario != "hiccup-pause")  # there, backends stand still on purpose
    late = max((max(s.client_late, s.backend_late) for s in running), default=0)
    lines += [
        "",
        f"Client or backends were {late:g} ms late at worst; delays below 20 ms are left out.",
    ]
    return "\n".join(lines)


def _reasons(systems: Sequence[str]) -> Iterable[str]:
    for (system, scenario), why in NOT_MEASURED.items():
        if system in systems:
            yield f"{system}, {scenario}: not measured, {why}."


class Book:
    """Collects the samples, and saves them to a file if one is given."""

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self.samples: list[Sample] = []
        if file is not None and file.exists():
            self.samples = [Sample(**sample) for sample in json.loads(file.read_text(encoding="utf-8"))]

    def add(self, samples: Sequence[Sample]) -> None:
        self.samples += samples
        if self._file is not None:
            new = self._file.with_suffix(".new")
            new.write_text(json.dumps([asdict(s) for s in self.samples], indent=1), encoding="utf-8")
            new.rename(self._file)
