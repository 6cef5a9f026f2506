"""Plans the faults of the chaos test (the nemesis): a random sequence of events, derived from a seed.

An event is a fault or an operator's action, on one node or on the switch.  The events come in rounds. Those
of a round overlap in time, and after each round the test waits until the cluster has recovered. `actions.py`
carries the events out.
"""

from __future__ import annotations

import math
import random
from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from lab.errors import LabError
from lab.nemesis.network import SERVICES, Network

EVENTS_PER_ROUND: Final = 40
MEAN_EVENT_GAP: Final = 0.55
"""Mean seconds between the starts of two events."""
START_TIME: Final = 4.0
"""Seconds that the plan allows for the start of programs.  If they need longer, later events wait."""
MIN_DURATION: Final = 0.05
"""Seconds that the shortest fault lasts."""
SPARED_NODES: Final = 1
"""Number of nodes that are free of faults at any moment."""
PLACEMENT_TIME: Final = 2.5
"""Seconds before the cordon of a planned reboot in which the VIPs move to the node, and get connections."""
TERMINATION_TIME: Final = 4.5
"""Seconds from that cordon until the node's pods exit."""
EVICTION_DELAYS: Final = (0.0, 2.0)
"""Seconds from that cordon until the eviction.  A PodDisruptionBudget can delay it."""
POWER_OFF_DELAYS: Final = (0.0, 2.0)
"""Seconds from the speaker's exit until the power-off."""
MIN_OFF_TIME: Final = 2.5
"""Seconds for which the node stays off at least.  Its booting kernel must not be what resets connections."""
ALONE_SHARE: Final = 0.5
"""Share of the planned reboots that no other event overlaps.  Another fault suspends their guarantees."""


class Kind(StrEnum):
    """What happens to a node.  The speaker is Crier's pod on that node."""

    PAUSE = "pause"
    """The node freezes, and gets its frames afterwards."""
    UNPLUG = "unplug"
    """The node's switch port goes down, so the switch forgets its MAC address."""
    CUT = "cut"
    """The node's switch port loses all frames, but keeps the carrier."""
    LOSSY = "lossy"
    """The node's switch port loses a share of the frames."""
    POWER = "power"
    """The node loses power, and boots again."""
    REBOOT = "reboot"
    """The routine of kured: cordon, evict the pods, stop the speaker, power off, boot, and uncordon."""
    PODS = "pods"
    """The node's pods get no packets, and Kubernetes does not notice."""
    DRAIN = "drain"
    """A user drains the node for a while, so that its VIPs (LoadBalancer addresses) move away."""
    UPGRADE = "upgrade"
    """The speaker stops in order, and a new one starts."""
    CRASH = "crash"
    """The speaker is killed, and starts again."""
    PROXY = "proxy"
    """The node's kube-proxy or network plugin restarts."""
    MOVE = "move"
    """A user moves the VIPs of a Service to the node."""
    FLOOD = "flood"
    """The switch sends all frames to all ports."""
    NO_FORWARDING = "no-forwarding"
    """The node's firewall drops what it should forward."""
    NO_API = "no-api"
    """The node loses the API server."""


class EventProfile(NamedTuple):
    """How often a kind of event is chosen, what it occupies, and how long it lasts."""

    weight: int
    """Relative frequency."""
    parts: tuple[str, ...]
    """The parts of a node that the event uses.  Two events overlap on a node only if they use other parts."""
    max_duration: float
    """In multiples of the speakers' --connection-wait, the time for which connections wait for a
    silent node.
    """
    starts_programs: bool = False
    extra_seconds: float = 0.0
    """Is added to the duration, so that the speakers have the time to act."""


PROFILES: Final[Mapping[Kind, EventProfile]] = {
    Kind.PAUSE: EventProfile(14, ("port",), 1.5),
    Kind.UNPLUG: EventProfile(8, ("port",), 2),
    Kind.CUT: EventProfile(8, ("port",), 2),
    Kind.LOSSY: EventProfile(5, ("port",), 2),
    Kind.POWER: EventProfile(3, ("pods", "port", "programs"), 1.5, starts_programs=True),
    Kind.REBOOT: EventProfile(5, ("drain", "pods", "port", "programs"), 1, starts_programs=True),
    Kind.PODS: EventProfile(3, ("pods",), 3),
    Kind.DRAIN: EventProfile(14, ("drain",), 3),
    Kind.UPGRADE: EventProfile(6, ("programs",), 0, starts_programs=True),
    Kind.CRASH: EventProfile(2, ("programs",), 1, starts_programs=True),
    Kind.PROXY: EventProfile(2, ("programs",), 0, starts_programs=True),
    Kind.MOVE: EventProfile(25, (), 0),
    Kind.FLOOD: EventProfile(3, ("switch",), 1),
    Kind.NO_FORWARDING: EventProfile(3, ("pods",), 1, extra_seconds=8),
    Kind.NO_API: EventProfile(2, ("programs",), 1, extra_seconds=5),
}


class Event(NamedTuple):
    """One planned event."""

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
    eviction_delay: float = 0.0
    power_off_delay: float = 0.0
    """For a planned reboot: see `EVICTION_DELAYS` and `POWER_OFF_DELAYS`.  The node is off for `seconds`."""
    is_alone: bool = False
    """True if the event waits until all earlier ones have ended, and all later ones wait for its end."""

    @property
    def planned_end(self) -> float:
        shutdown = PLACEMENT_TIME + TERMINATION_TIME + self.power_off_delay if self.kind is Kind.REBOOT else 0
        return self.at + shutdown + self.seconds + (START_TIME if PROFILES[self.kind].starts_programs else 0)


def draw_rounds(
    seed: int, network: Network, count: int, kinds: Collection[Kind] = tuple(Kind)
) -> list[list[Event]]:
    """Return `count` events of these kinds in rounds.  A larger count only adds events at the end.

    Raises LabError if the network allows none of the kinds.
    """
    impossible = {Kind.MOVE: network.bgp, Kind.FLOOD: not network.floods, Kind.NO_FORWARDING: network.plugin}
    possible = [kind for kind in Kind if kind in kinds and not impossible.get(kind)]
    if not possible:
        raise LabError(f"the network of seed {seed} allows none of these events: {', '.join(kinds)}")
    rng = random.Random(f"events {seed}")
    return [
        _draw_round(rng, network, possible, min(EVENTS_PER_ROUND, count - done))
        for done in range(0, count, EVENTS_PER_ROUND)
    ]


def _draw_round(rng: random.Random, network: Network, kinds: Sequence[Kind], count: int) -> list[Event]:
    events: list[Event] = []
    at = 0.0
    while len(events) < count:
        (kind,) = rng.choices(kinds, [PROFILES[kind].weight for kind in kinds])
        event = _draw_event(rng, network, kind, round(at, 2))
        if event.is_alone:
            event = event._replace(at=max([event.at, *(each.planned_end for each in events)]))
            at = event.planned_end
        fits = _fits(event, [each for each in events if each.planned_end > event.at], network)
        if fits:
            events.append(event)
        at += rng.expovariate(1 / MEAN_EVENT_GAP) if fits else MIN_DURATION
    return events


def _draw_event(rng: random.Random, network: Network, kind: Kind, at: float) -> Event:
    """Choose the node, the duration and the details of an event."""
    longest = PROFILES[kind].max_duration * network.wait
    # Half of the durations are spread evenly, and half over the orders of magnitude.
    even, short = (
        rng.uniform(MIN_DURATION, longest),
        MIN_DURATION * math.pow(longest / MIN_DURATION, rng.random()),
    )
    event = Event(
        at,
        kind,
        "" if kind is Kind.FLOOD else rng.choice(network.nodes),
        round(PROFILES[kind].extra_seconds + rng.choice((even, short)), 2) if longest else 0.0,
        rng.choice(SERVICES).name if kind is Kind.MOVE else "",
        rng.choice((0.02, 0.1, 0.3)) if kind is Kind.LOSSY else 0.0,
    )
    if kind is not Kind.REBOOT:
        return event
    return event._replace(
        seconds=max(event.seconds, MIN_OFF_TIME),
        eviction_delay=rng.choice(EVICTION_DELAYS),
        power_off_delay=rng.choice(POWER_OFF_DELAYS),
        is_alone=rng.random() < ALONE_SHARE,
    )


def _fits(event: Event, running: Sequence[Event], network: Network) -> bool:
    """Return whether an event uses only free parts of its node, and leaves `SPARED_NODES` without a fault."""
    used = {part for each in running if each.node == event.node for part in PROFILES[each.kind].parts}
    touched = {each.node for each in (*running, event) if each.node and PROFILES[each.kind].parts}
    return used.isdisjoint(PROFILES[event.kind].parts) and len(touched) <= network.size - SPARED_NODES
