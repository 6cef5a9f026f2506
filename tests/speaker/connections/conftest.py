from __future__ import annotations

from contextlib import ExitStack

import pytest

from speaker.connections import ruleset
from tests.speaker.connections.nodes import running_cluster


@pytest.fixture(scope="module")
def lan_of_nodes():
    with running_cluster() as made:
        yield made


@pytest.fixture
def cluster(lan_of_nodes, monkeypatch):
    """The nodes with new rules.  Their kernels forget nothing by time, so a pause changes no result."""
    for name in ("_OPENING_TIME", "_CLOSING_TIME", "_MOVED_TIME", "_MOMENT", "_DOUBT_TIME"):
        monkeypatch.setattr(ruleset, name, 3600)
    monkeypatch.setattr(ruleset, "_UDP_TIMES", (3600, 3600))
    lan_of_nodes.start()
    with ExitStack() as lan_of_nodes.stack:
        yield lan_of_nodes
