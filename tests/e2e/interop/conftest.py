"""Fixtures for tests with real gossip members: the programs to run, and a thread that runs tests in
parallel."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.e2e.interop.gobuild import cache_directory, go_peers
from tests.e2e.interop.peer import PYTHON_PEERS
from tests.e2e.interop.serf import serf_program
from tests.e2e.interop.stage import Programs, Scene, Stage
from tests.tools.places import alone_in


@pytest.fixture(scope="session")
def programs(progress: Callable[[str], None]) -> Programs:
    """The command that runs each kind of member."""
    with alone_in(cache_directory()):
        found = {**go_peers(progress), "serf": serf_program(progress)}
    return {**PYTHON_PEERS, **{kind: [str(program)] for kind, program in found.items()}}


@pytest.fixture(scope="module")
def stage(request: pytest.FixtureRequest, programs: Programs) -> Iterator[Stage]:
    found = [
        item.callspec.params["scene"]
        for item in request.session.items
        if item.path == request.path
        and isinstance(item, pytest.Function)
        and hasattr(item, "callspec")
        and "scene" in item.callspec.params
    ]
    wanted = [scene for scene in found if isinstance(scene, Scene)]
    stage = Stage(programs, wanted)
    yield stage
    stage.close()
