"""Makes a failing story as small as possible, while the same oracle fails."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from tests.speaker.cluster_simulation.runner import Failure, run_story
from tests.speaker.cluster_simulation.site import Site
from tests.speaker.cluster_simulation.stories import START, Event, Kind, Story

MAX_RUNS: Final = 60
_SIZES: Final = (3, 4, 6, 12, 24)
_SITE_FIELDS: Final = (
    "nodes_per_host",
    "switches",
    "has_guests",
    "has_gateway",
    "wait",
    "has_persistence",
    "has_bgp",
    "pod_start",
)


def shrink(story: Story, failure: Failure) -> tuple[Story, Failure]:
    """Return the simplest story that was found in `MAX_RUNS` runs, and its failure."""
    tried = {story}
    while len(tried) <= MAX_RUNS:
        simpler = next((each for each in _list_simpler(story) if each not in tried), None)
        if simpler is None:
            break
        tried.add(simpler)
        if (other := run_story(simpler)) is not None and other.oracle == failure.oracle:
            story, failure = simpler, other
    return story, failure


def _list_simpler(story: Story) -> Iterator[Story]:
    site, events = story.site, story.events
    for index in reversed(range(len(events))) if len(events) > 1 else ():
        yield replace(story, events=events[:index] + events[index + 1 :])
    yield from (_resize(story, size) for size in _SIZES if size < site.size)
    if (idle := int(events[0].at - START)) > 0:
        yield replace(story, events=tuple(replace(each, at=round(each.at - idle, 2)) for each in events))
    for name in _SITE_FIELDS:
        yield replace(story, site=replace(site, **{name: getattr(Site(), name)}))
    for service in site.services:
        yield replace(story, site=replace(site, services=(service,)))
    for index, event in enumerate(events):
        for simpler in _list_simpler_events(event):
            yield replace(story, events=(*events[:index], simpler, *events[index + 1 :]))


def _list_simpler_events(event: Event) -> Iterator[Event]:
    if event.kind is Kind.SWITCH_REBOOT:
        yield replace(event, nodes=(), delay=0.0)
    if event.kind is Kind.POWER_OFF and event.delay > 15:
        yield replace(event, delay=5.0)
    yield from (replace(event, nodes=(node,)) for node in event.nodes[:3])


def _resize(story: Story, size: int) -> Story:
    def fold(nodes: tuple[int, ...]) -> tuple[int, ...]:
        return tuple(sorted({node % size for node in nodes}))

    site = replace(story.site, size=size, services=tuple(map(fold, story.site.services)))
    events = (replace(each, nodes=fold(each.nodes), others=fold(each.others)) for each in story.events)
    return replace(story, site=site, events=tuple(events))
