"""Draws the events of a seed.  Those of a round overlap, and a rest follows each round."""

from __future__ import annotations

import math
import random
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from lab.nemesis.network import SERVICES, Network

ROUND: Final = 40
"""Number of events between two rests."""
GAP: Final = 0.55
"""Mean seconds between the starts of two events."""
START_TIME: Final = 4.0
"""Seconds that the draw allows for the start of programs.  If they need longer, later events wait."""
SHORTEST: Final = 0.05
UNTOUCHED: Final = 1
"""Number of nodes that have no event, at any time."""


class Kind(StrEnum):
    PAUSE = "pause"
    """The node stands still, and gets its frames afterwards."""
    UNPLUG = "unplug"
    """Its port goes down, so the switch forgets its MAC address."""
    CUT = "cut"
    """Its port loses all frames, and keeps the carrier."""
    LOSSY = "lossy"
    POWER = "power"
    PODS = "pods"
    """Its pods get no packets, and Kubernetes does not notice."""
    DRAIN = "drain"
    UPGRADE = "upgrade"
    CRASH = "crash"
    """Its speaker is killed, and starts again."""
    PROXY = "proxy"
    """Its kube-proxy or network plugin restarts."""
    MOVE = "move"
    """A user moves the VIPs of a Service to the node."""
    FLOOD = "flood"
    """The switch sends all frames to all ports."""


class Rule(NamedTuple):
    weight: int
    parts: tuple[str, ...]
    """The parts of a node that the event uses.  Two events overlap on a node only if they use other parts."""
    longest: float
    """Its longest duration, in units of --connection-wait."""
    starts_programs: bool = False


RULES: Final[Mapping[Kind, Rule]] = {
    Kind.PAUSE: Rule(14, ("port",), 1.5),
    Kind.UNPLUG: Rule(8, ("port",), 2),
    Kind.CUT: Rule(8, ("port",), 2),
    Kind.LOSSY: Rule(5, ("port",), 2),
    Kind.POWER: Rule(3, ("pods", "port", "programs"), 1.5, starts_programs=True),
    Kind.PODS: Rule(3, ("pods",), 3),
    Kind.DRAIN: Rule(14, ("drain",), 3),
    Kind.UPGRADE: Rule(6, ("programs",), 0, starts_programs=True),
    Kind.CRASH: Rule(2, ("programs",), 1, starts_programs=True),
    Kind.PROXY: Rule(2, ("programs",), 0, starts_programs=True),
    Kind.MOVE: Rule(25, (), 0),
    Kind.FLOOD: Rule(3, ("switch",), 1),
}


class Event(NamedTuple):
    at: float
    """Seconds after the start of its round."""
    kind: Kind
    node: str
    """Empty for an event of the switch."""
    seconds: float = 0.0
    service: str = ""
    """The Service that moves."""
    share: float = 0.0
    """The share of frames that a lossy port drops."""

    @property
    def planned_end(self) -> float:
        return self.at + self.seconds + (START_TIME if RULES[self.kind].starts_programs else 0)


def draw_rounds(seed: int, network: Network, count: int) -> list[list[Event]]:
    """Return `count` events in rounds.  A larger count only adds events at the end."""
    rng = random.Random(f"events {seed}")
    return [_draw_round(rng, network, min(ROUND, count - done)) for done in range(0, count, ROUND)]


def _draw_round(rng: random.Random, network: Network, count: int) -> list[Event]:
    impossible = {Kind.MOVE: network.bgp, Kind.FLOOD: not network.floods}
    kinds = [kind for kind in Kind if not impossible.get(kind)]
    events: list[Event] = []
    at = 0.0
    while len(events) < count:
        (kind,) = rng.choices(kinds, [RULES[kind].weight for kind in kinds])
        event = _draw_event(rng, network, kind, round(at, 2))
        fits = _fits(event, [each for each in events if each.planned_end > event.at], network)
        if fits:
            events.append(event)
        at += rng.expovariate(1 / GAP) if fits else SHORTEST
    return events


def _draw_event(rng: random.Random, network: Network, kind: Kind, at: float) -> Event:
    longest = RULES[kind].longest * network.wait
    # Half of the durations are spread evenly, and half over the orders of magnitude.
    even, short = rng.uniform(SHORTEST, longest), SHORTEST * math.pow(longest / SHORTEST, rng.random())
    return Event(
        at,
        kind,
        "" if kind is Kind.FLOOD else rng.choice(network.nodes),
        round(rng.choice((even, short)), 2) if longest else 0.0,
        rng.choice(SERVICES).name if kind is Kind.MOVE else "",
        rng.choice((0.02, 0.1, 0.3)) if kind is Kind.LOSSY else 0.0,
    )


def _fits(event: Event, running: Sequence[Event], network: Network) -> bool:
    used = {part for each in running if each.node == event.node for part in RULES[each.kind].parts}
    touched = {each.node for each in (*running, event) if each.node and RULES[each.kind].parts}
    return used.isdisjoint(RULES[event.kind].parts) and len(touched) <= network.size - UNTOUCHED
