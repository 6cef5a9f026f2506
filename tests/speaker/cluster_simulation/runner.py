"""Runs one story until the cluster has come to rest, and lets the oracles judge it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from tests.speaker.cluster_simulation import oracles
from tests.speaker.cluster_simulation.record import RecordKeeper
from tests.speaker.cluster_simulation.stories import START, Story
from tests.speaker.cluster_simulation.world import World

MIN_REST: Final = 3.0
"""Seconds for which the cluster must be at rest before a story ends."""
MAX_AFTERMATH: Final = 300.0
"""Seconds after the last repair by which it must be.  A pod may need 70 s, and prompts go on for 100 s."""


class Failure(NamedTuple):
    oracle: str
    at: float
    text: str

    def __str__(self) -> str:
        return f"  {self.at:7.2f}  FAILS {self.oracle}: {self.text}"


def run_story(story: Story, write_trace: Callable[[str], None] | None = None) -> Failure | None:
    """Return the first violation.  An exception in a core counts as one."""
    world = World(story, write_trace)
    try:
        return next(_find_failures(world), None)
    except Exception as error:
        if write_trace is not None:
            raise
        return Failure("no_exception", world.now, repr(error))


def _find_failures(world: World) -> Iterator[Failure]:
    def ask(oracle: Callable[..., Iterator[str]], *arguments: object) -> Iterator[Failure]:
        return (Failure(oracle.__name__, world.now, text) for text in oracle(world, *arguments))

    def ask_record(problems: Iterator[str]) -> Iterator[Failure]:
        return (Failure("record_is_true", world.now, text) for text in problems)

    record = RecordKeeper(world)
    while world.now < START:
        world.step()
        yield from ask_record(record.step())
    first_owners, end = dict(world.connections.owners), world.story.end
    busy_at = end
    while world.now < min(busy_at + MIN_REST, end + MAX_AFTERMATH):
        world.step()
        yield from ask(oracles.no_needless_reset)
        yield from ask(oracles.a_minority_waits)
        yield from ask_record(record.step())
        world.connections.resets.clear()
        yield from ask(oracles.no_client_hangs)
        yield from ask(oracles.no_working_node_is_silent)
        if world.now > end and not _is_at_rest(world):
            busy_at = world.now
    yield from ask(oracles.nothing_remains)
    yield from ask(oracles.vips_stay, first_owners)
    yield from ask_record(record.compare())


def _is_at_rest(world: World) -> bool:
    return (
        world.kubernetes.is_at_rest
        and not any(oracles.nothing_remains(world))
        and not oracles.list_hanging(world)
    )
