"""Runs real speakers from a copy of the source in which the optional features' folders are deleted.

`stage.owners(nodes)` waits until one of the nodes answers ARP for each VIP, and returns the owners by VIP.
"""

from __future__ import annotations

import shutil

import pytest

from lab.cluster import ClusterSettings
from lab.services import CATALOGUE
from tests.e2e.migration import releases
from tests.e2e.migration.stage import open_stage
from tests.tools.waiting import until

pytestmark = pytest.mark.system


@pytest.fixture
def core_alone(tmp_path):
    shutil.copytree(releases.ROOT / "speaker", tmp_path / "speaker")
    shutil.copy(releases.ROOT / "setup.cfg", tmp_path)  # `programs_in` makes commands of its entry points
    for folder in (tmp_path / "speaker/features").glob("*/"):
        shutil.rmtree(folder)
    return releases.programs_in(tmp_path)


def lacks_features(stage):
    speakers = map(stage.cluster.speaker, stage.cluster.lan.nodes)
    return all(b"feature_not_installed" in speaker.log.read_bytes() for speaker in speakers)


async def test_a_vip_fails_over_in_layer_2(core_alone):
    async with open_stage(ClusterSettings(3, (CATALOGUE["web"],), programs=core_alone)) as stage:
        (owner,) = (await stage.owners()).values()
        assert lacks_features(stage)
        stage.cluster.power_off(owner)
        (successor,) = (await stage.owners(frozenset(stage.cluster.lan.nodes) - {owner})).values()
        assert successor != owner


async def test_a_vip_is_announced_by_bgp(core_alone):
    settings = ClusterSettings(2, (CATALOGUE["web"],), programs=core_alone, router="bird")
    async with open_stage(settings) as stage:
        await until(stage.cluster.router.fib, lambda fib: [len(hops) for hops in fib.values()] == [2])
        assert lacks_features(stage)
