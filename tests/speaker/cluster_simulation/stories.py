"""Describes and draws *stories*: a site, and a few faults that may overlap.  Each fault ends by itself."""

from __future__ import annotations

import random
from dataclasses import dataclass
from enum import Enum
from typing import Final

from tests.speaker.cluster_simulation.site import Site, draw_site, name_nodes

START: Final = 8.0
"""The time of the first event.  By then, the first connections are open and known to the backups."""


class Kind(Enum):
    """The kinds of events, each with its description."""

    PAUSE = "{nodes} pauses for {seconds} s"
    HANG = "the processes of {nodes} hang for {seconds} s"
    POWER_OFF = "{nodes} is off for {seconds} s, and its speaker starts {delay} s after its kernel"
    SWITCH_REBOOT = "switch {switch} is down for {seconds} s"
    MUTE = "the frames from {nodes} to {others} are lost for {seconds} s"
    DEAF = "the frames from {others} to {nodes} are lost for {seconds} s"
    SPLIT = "the hosts of {nodes} are split from the rest for {seconds} s"
    UPGRADE = "the speaker of {nodes} stops, and starts {seconds} s later"
    CRASH = "the speaker of {nodes} crashes, and starts {seconds} s later"
    CONTROL_PLANE_RESTART = "the control plane of {nodes} is down for {seconds} s"
    DRAIN = "{nodes} is drained, and stays cordoned for {seconds} s"
    API_OUTAGE = "the API server is down for {seconds} s"


@dataclass(frozen=True, slots=True)
class Event:
    """A fault.  A death is a long `POWER_OFF`, and a reboot a short one."""

    at: float
    kind: Kind
    seconds: float
    nodes: tuple[int, ...] = ()
    """In the reboot of a switch, the nodes whose ports are late."""
    delay: float = 0.0
    """Seconds by which these ports, or the speaker after a boot, are late."""
    others: tuple[int, ...] = ()
    """The other end of a one-way cut.  Empty: the whole LAN."""
    switch: int = 0

    @property
    def end(self) -> float:
        return self.at + self.seconds + self.delay

    def __str__(self) -> str:
        nodes = name_nodes(self.nodes)
        text = self.kind.value.format(
            nodes=nodes,
            others=name_nodes(self.others) or "all",
            seconds=f"{self.seconds:g}",
            delay=f"{self.delay:g}",
            switch=self.switch,
        )
        has_late_ports = self.kind is Kind.SWITCH_REBOOT and self.nodes
        return f"{text}, and the port of {nodes} for {self.delay:g} s more" if has_late_ports else text


@dataclass(frozen=True, slots=True)
class Story:
    site: Site
    events: tuple[Event, ...]
    seed: int = 0
    """Decides the delays of packets, and the clients' choices."""

    @property
    def end(self) -> float:
        """The time at which the last fault is repaired."""
        return max((event.end for event in self.events), default=START)

    def __str__(self) -> str:
        return "\n".join((f"  {self.site}", *(f"  {event.at:7.2f}  {event}" for event in self.events)))


_WEIGHTS: Final = {
    Kind.PAUSE: 22,
    Kind.HANG: 6,
    Kind.POWER_OFF: 22,
    Kind.SWITCH_REBOOT: 18,
    Kind.MUTE: 3,
    Kind.DEAF: 3,
    Kind.SPLIT: 5,
    Kind.UPGRADE: 6,
    Kind.CRASH: 4,
    Kind.CONTROL_PLANE_RESTART: 4,
    Kind.DRAIN: 3,
    Kind.API_OUTAGE: 4,
}
_SHORT, _MIDDLE, _LONG = (0.3, 4.0), (4.0, 15.0), (15.0, 35.0)
_DURATIONS: Final = {
    Kind.PAUSE: (_SHORT, _SHORT, _SHORT, _MIDDLE, _LONG),
    Kind.POWER_OFF: ((2.0, 6.0), _MIDDLE, _MIDDLE, _LONG, _LONG, (50.0, 130.0)),
    Kind.SWITCH_REBOOT: (_SHORT, _MIDDLE, _MIDDLE, _MIDDLE, _LONG, (35.0, 70.0)),
    Kind.SPLIT: (_SHORT, _MIDDLE, _LONG, (35.0, 70.0)),
    Kind.CONTROL_PLANE_RESTART: ((0.5, 3.0),),
    Kind.API_OUTAGE: (_MIDDLE, _LONG, (35.0, 70.0)),
}
"""The ranges of seconds, which are equally likely."""


def draw_story(seed: int, size: int | None = None) -> Story:
    """Draw the story of a seed; with `size`, one that has so many nodes."""
    rng = random.Random(f"story {seed}")
    site = draw_site(rng, size)
    events: list[Event] = []
    for _ in range(rng.choice((1, 1, 2, 2, 2, 3, 3, 4, 5))):
        events.append(_draw_event(rng, site, events))
    return Story(site, tuple(sorted(events, key=lambda event: event.at)), seed)


def _draw_time(rng: random.Random, earlier: list[Event]) -> float:
    """Draw a time together with an earlier event, during it, or in the minute after it."""
    if not earlier:
        return START + rng.random()
    other = rng.choice(earlier)
    after = other.end + rng.uniform(0, rng.choice((3, 20, 60)))
    return rng.choice((other.at, rng.uniform(other.at, other.end), after, after))


def _draw_event(rng: random.Random, site: Site, earlier: list[Event]) -> Event:
    (kind,) = rng.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
    at = round(_draw_time(rng, earlier), 2)
    seconds = round(rng.uniform(*rng.choice(_DURATIONS.get(kind, (_SHORT, _MIDDLE, _LONG)))), 1)
    # In a large cluster, most nodes have no pod, and their faults would show little.
    troubled = [node for event in earlier for node in event.nodes]
    node = rng.choice(rng.choice((troubled or site.services[0], rng.choice(site.services), range(site.size))))
    some = tuple(sorted({node, *rng.sample(range(site.size), rng.randint(0, site.size // 2))}))
    nodes = some if rng.random() < 0.15 else (node,)
    match kind:
        case Kind.POWER_OFF:
            delay = 160.0 if rng.random() < 0.03 else round(rng.uniform(2, 15), 1)
            return Event(at, kind, seconds, nodes, delay)
        case Kind.SWITCH_REBOOT if rng.random() < 0.4:
            delay = round(rng.uniform(*rng.choice((_SHORT, _MIDDLE, _LONG))), 1)
            return Event(at, kind, seconds, nodes, delay, switch=rng.randrange(site.switches))
        case Kind.SWITCH_REBOOT:
            return Event(at, kind, seconds, switch=rng.randrange(site.switches))
        case Kind.MUTE | Kind.DEAF:
            return Event(at, kind, seconds, (node,), others=rng.choice(((), (rng.randrange(site.size),))))
        case Kind.SPLIT:
            return Event(at, kind, seconds, some)
        case Kind.API_OUTAGE:
            return Event(at, kind, seconds)
        case _:
            return Event(at, kind, seconds, nodes)
