"""Runs the story of one seed.  Worker processes import this module, which they cannot do with `__main__`."""

from __future__ import annotations

import time
from typing import NamedTuple

from tests.speaker.cluster_simulation.runner import Failure, run_story
from tests.speaker.cluster_simulation.shrinking import shrink
from tests.speaker.cluster_simulation.stories import Story, draw_story


class Result(NamedTuple):
    story: Story
    failure: Failure | None
    cpu_time: float
    """Without the shrinking."""


def run_seed(seed: int, *, size: int | None, shrinks: bool) -> Result:
    story, began = draw_story(seed, size), time.process_time()
    failure = run_story(story)
    cpu_time = time.process_time() - began
    if failure is not None and shrinks:
        story, failure = shrink(story, failure)
    return Result(story, failure, cpu_time)
