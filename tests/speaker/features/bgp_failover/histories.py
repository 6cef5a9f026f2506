"""Draws random histories of a `Site`: deaths, cold starts, hiccups, cordons, deleted Nodes and edits."""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import partial

from tests.speaker.features.bgp_failover.routed_site import ROUTERS, Layout, Site

EVENTS = 14
RACKS = (("ab", "ab"), ("abc", "abc"), ("ab", "cd"), ("abc", "de"), ("abcd", "abcd"))
PAUSE = 5.0
"""Seconds between two events."""


def draw_layout(seed: int) -> Layout:
    rng = random.Random(f"layout {seed}")
    return Layout(
        *rng.choice(RACKS),
        has_ibgp=rng.random() < 0.3,
        missing_as_worst=rng.random() < 0.5,
        annotated=ROUTERS if rng.random() < 0.7 else (),
    )


def play(site: Site, seed: int) -> Iterator[str]:
    """Let random events happen.  Yield the story so far right after each, and again after a pause."""
    rng, story = random.Random(f"events {seed}"), str(site.layout)
    for _ in range(EVENTS):
        event = rng.choice(list(_list_events(site, rng)))
        event()
        story += f"\n{event.func.__name__} {event.args} {event.keywords or ''}"
        yield story
        site.wait(PAUSE)
        yield story


def _list_events(site: Site, rng: random.Random) -> Iterator[partial[None]]:
    """Yield the events that can happen now, except in the cases that the manual lists as unknowable."""

    def draw_some(names: str) -> str:
        return "".join(sorted(rng.sample(names, rng.choice((1, rng.randint(1, len(names)))))))

    routes = [(router, *entry) for router, table in site.tables.items() for entry in table.items()]
    # Nothing tells a speaker that starts, or turns the feature on, of these routes.
    deleted = [route for _, name, route in routes if name not in site.nodes and name not in site.speakers]
    has_deleted_route_without_med = any(not route.med for route in deleted)
    has_med_without_annotation = site.layout.missing_as_worst and any(
        route.med is not None and not site.settings[router].is_annotated for router, _, route in routes
    )
    # The guide and `crier doctor` ask to annotate the BGPPeers of one AS together.
    routers = ROUTERS if site.layout.has_ibgp else rng.choice((ROUTERS, ROUTERS[:1], ROUTERS[1:]))
    yield partial(site.wait, rng.choice((10, 40, 100, 400)))
    yield partial(site.edit, *routers, hold_time=rng.choice((3, 9, 90, 180)))
    yield partial(site.edit, rng.choice(ROUTERS), nodes=draw_some(site.names))
    if not (deleted and site.layout.missing_as_worst):
        yield partial(site.edit, *routers, is_annotated=False)
    if not has_deleted_route_without_med:
        yield partial(site.edit, *routers, is_annotated=True, hold_time=rng.choice((9, 90)))
        if not has_med_without_annotation:
            yield from (partial(site.start, draw_some(site.names)) for _ in range(3))
    if running := "".join(site.speakers):
        yield from (partial(site.power_off, draw_some(running)) for _ in range(2))
        yield from (partial(site.hiccup, names) for names in (running[0], draw_some(running)))
    if site.nodes:
        yield partial(site.toggle_cordon, rng.choice(list(site.nodes)))
        yield partial(site.delete_node, rng.choice(list(site.nodes)))
