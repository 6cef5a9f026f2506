"""Fixtures with the BPF programs of three nodes: `cluster` on a real LAN, and `lan` without a network."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.speaker.features.persistence.nodes import running_cluster
from tests.speaker.features.persistence.offline_lan import OfflineLan, open_offline_nodes


@pytest.fixture(scope="module")
def lan_of_nodes():
    with running_cluster() as made:
        yield made


@pytest.fixture
def cluster(lan_of_nodes):
    """The nodes with attached programs that know no flow."""
    lan_of_nodes.start()
    with ExitStack() as lan_of_nodes.stack:
        yield lan_of_nodes


@pytest.fixture(scope="session")
def offline_nodes():
    """Shared by all files, because the verifier takes a second for them."""
    with open_offline_nodes() as nodes:
        yield nodes


@pytest.fixture
def lan(offline_nodes):
    made = OfflineLan(offline_nodes)
    made.reset()
    return made
