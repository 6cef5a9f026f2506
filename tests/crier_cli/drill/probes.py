"""Invents the probes of a drill."""

import random

from crier_cli.drill.client import INTERVAL, Probe
from crier_cli.drill.observations import Observations

ROUND_TRIP = 0.001
NODE_CLOCK = 1_800_000_000.0
"""The time on the nodes when the client's clock shows 0."""


def make_probe(at, entry):
    """Return a probe.  `entry` is a node, "A" (a late greeting of node a), "-" (lost) or "~" (stalled)."""
    if entry in ("-", "~"):
        return Probe(at, at + ROUND_TRIP, is_stalled=entry == "~")
    node, delay = ("a", 0.79) if entry == "A" else (entry, 2 * ROUND_TRIP)
    return Probe(at, at + ROUND_TRIP, at + delay, node, NODE_CLOCK + at + 1.5 * ROUND_TRIP)


def observe(entries, *, nodes="abc", is_routed=False):
    """Return one probe every 5 ms from the time 0."""
    seen = Observations(tuple(nodes), is_routed=is_routed)
    for number, entry in enumerate(entries):
        seen.add(make_probe(number * INTERVAL, entry))
    return seen


def lossy_path(seed, packets=0.0, bursts=0.0):
    """Yield for each probe "-", "~" or "" (it passes).

    `packets`: the loss in each direction.  `bursts`: the fraction of the time in fades of 50 ms on average.
    """
    chance = random.Random(seed).random
    is_fading = False
    while True:
        is_fading = chance() < (0.9 if is_fading else bursts / 10)
        loses_syn, loses_syn_ack, loses_ack = chance() < packets, chance() < packets, chance() < packets
        yield "-" if is_fading or loses_syn or loses_syn_ack else "~" if loses_ack else ""
