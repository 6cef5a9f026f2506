"""Tells the steady loss of a path, such as Wi-Fi, from an outage and from a lossy node.  No I/O.

All rates are fractions of probes.  A probe needs all three packets of its handshake, so 2 % of packet loss
fail 6 % of the probes.  A *run* has the indexes of probes that were lost in a row.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from statistics import fmean, stdev
from typing import Final, NamedTuple

from crier_cli.drill.client import Probe

HEAVY_LOSS: Final = 0.15
"""More loss could hide the failure of one of four nodes behind ECMP."""
SLIGHT_LOSS: Final = 0.05
"""So much more loss is no fault of a node, because the quality of a radio link drifts."""
BATCH: Final = 50
"""Losses come in bursts, so only batches of so many probes count as independent samples."""
STEADY_PROBES: Final = 100
"""So many probes prove a state.  With ECMP, fewer could miss one of four nodes by chance."""
CHANCE_RUN: Final = 3
"""Steady loss often takes up to so many probes in a row."""
MAX_SHARE: Final = 0.75
"""No outage is expected to fail more of the probes, so that a single reply does not end it."""
PROOF: Final = 16.0
"""Chance reaches this log-likelihood ratio once in nine million tries."""


class Loss(NamedTuple):
    """The steady loss in some period, with its standard error."""

    rate: float = 0.0
    error: float = 0.0

    def clearly_exceeds(self, other: Loss) -> bool:
        return self.rate - other.rate > SLIGHT_LOSS + 3 * math.hypot(self.error, other.error)

    def __str__(self) -> str:
        return f"{100 * self.rate:.1f} %"


def _list_runs(probes: Sequence[Probe]) -> list[range]:
    results = "".join("." if probe.node else "x" for probe in probes)
    return [range(*run.span()) for run in re.finditer("x+", results)]


def measure_loss(probes: Sequence[Probe]) -> Loss:
    """Return the loss by the method of batch means.  The longest run is left out: one gap is not steady."""
    longest = max(_list_runs(probes), key=len, default=range(0))
    lost = [not probe.node for index, probe in enumerate(probes) if index not in longest]
    rates = [fmean(lost[end - BATCH : end]) for end in range(BATCH, len(lost) + 1, BATCH)]
    return Loss(fmean(rates), stdev(rates) / math.sqrt(len(rates))) if len(rates) > 1 else Loss(0.0, 1.0)


class OutageFinder:
    """Finds outages among steady loss, with Page's CUSUM test.

    Each lost probe is evidence for an outage, and each reply against it.  An outage ends where the sum of
    the evidence peaks.  `share`: the fraction of the probes that an outage fails; below 1 with ECMP.
    """

    def __init__(self, steady: Loss, share: float) -> None:
        usual = min(max(steady.rate, 0.01), 0.9)  # a short measurement cannot prove a perfect path
        share = min(share, MAX_SHARE)
        self._loss_weight = math.log(1 + share * (1 - usual) / usual)
        self._reply_weight = -math.log(1 - share)

    def is_proven(self, probes: Sequence[Probe]) -> bool:
        """Return whether steady loss cannot explain the losses among these probes."""
        lost = sum(not probe.node for probe in probes)
        return lost * self._loss_weight - (len(probes) - lost) * self._reply_weight > PROOF

    def find(self, probes: Sequence[Probe]) -> Iterator[tuple[slice, bool]]:
        """Yield each possible outage from its first to its last lost probe, and whether it is surely over."""
        runs = [*_list_runs(probes), range(len(probes), len(probes))]  # the empty run marks the end
        first = 0
        while runs[first]:
            last, is_over = self._find_peak(runs, first)
            yield slice(runs[first].start, runs[last].stop), is_over
            first = last + 1

    def _find_peak(self, runs: Sequence[range], first: int) -> tuple[int, bool]:
        peak, below_peak = first, 0.0
        for index in range(first + 1, len(runs)):
            run = runs[index]
            below_peak += (run.start - runs[index - 1].stop) * self._reply_weight
            if below_peak > PROOF and run.start - runs[peak].stop >= STEADY_PROBES:
                return peak, True
            # A burst is one event, and must not prolong an outage that has just ended.
            is_burst = CHANCE_RUN < len(run) < STEADY_PROBES
            below_peak -= (CHANCE_RUN if is_burst else len(run)) * self._loss_weight
            if below_peak < 0:
                peak, below_peak = index, 0.0
        return peak, False
