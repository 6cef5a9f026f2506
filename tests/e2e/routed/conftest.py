from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.e2e.routed.stage import Stage, keep_logs, open_stage


@pytest.fixture(scope="package")
def shared_stage() -> Iterator[Stage]:
    with open_stage() as found:
        yield found


@pytest.fixture
def stage(shared_stage: Stage, request: pytest.FixtureRequest) -> Iterator[Stage]:
    """Return the lab that all tests share, and reset it for each test."""
    failed = request.session.testsfailed
    yield shared_stage
    if request.session.testsfailed != failed:
        keep_logs(shared_stage.run)
    shared_stage.clear()
