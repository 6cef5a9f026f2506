"""Runs real speakers with `--balance` in which all features raise exceptions while a file exists."""

from __future__ import annotations

import shutil

import pytest

from lab.cluster import ClusterSettings
from lab.services import CATALOGUE
from tests.e2e.migration import releases
from tests.e2e.migration.stage import open_stage
from tests.e2e.web import Web
from tests.tools.waiting import until

pytestmark = pytest.mark.system

PLANTED_TASK = """

async def _fail_when_told():
    while not await trio.Path({switch!r}).exists():
        await trio.sleep(0.2)
    raise OverflowError("a planted bug")


async def _start_with_bug(self, feature, nursery):
    await feature.start(nursery)
    nursery.start_soon(_fail_when_told)


_Runner._start = _start_with_bug
"""


async def test_no_connection_goes_to_a_dead_node_by_stale_shares_and_balancing_returns(tmp_path):
    shutil.copytree(releases.ROOT / "speaker", tmp_path / "speaker")
    shutil.copy(releases.ROOT / "setup.cfg", tmp_path)
    switch, source = tmp_path / "fail", tmp_path / "speaker/controlplane/feature_set.py"
    source.write_text(source.read_text() + PLANTED_TASK.format(switch=str(switch)))
    settings = ClusterSettings(3, (CATALOGUE["web"],), programs=releases.programs_in(tmp_path), balance=True)
    async with open_stage(settings) as stage:
        ((vip, owner),) = (await stage.owners()).items()
        web, nodes = Web(stage.cluster, vip), frozenset(stage.cluster.lan.nodes)
        web.api.merge("/api/v1/namespaces/default/services/web", {"spec": {"externalTrafficPolicy": "Local"}})

        def list_serving_nodes() -> set[str]:
            return {web.try_request() for _ in range(20)}

        await until(lambda: list_serving_nodes() == nodes)
        switch.touch()
        await until(lambda: list_serving_nodes() == {owner})
        stage.cluster.power_off(owner)
        (successor,) = (await stage.owners(nodes - {owner})).values()
        await until(lambda: list_serving_nodes() == {successor})
        switch.unlink()
        await until(lambda: list_serving_nodes() == nodes - {owner})
