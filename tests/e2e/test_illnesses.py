"""Checks in a whole cluster that a VIP leaves a node that lives, but does not serve it."""

from __future__ import annotations

import pytest

from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.move_history import MOVES_ANNOTATION
from lab.illnesses import Illness, cause, repair
from speaker.ipc.verdicts import FAILS_TESTS
from tests.e2e.plain_cluster import open_cluster
from tests.e2e.web import Web, open_web
from tests.tools.waiting import until

pytestmark = pytest.mark.system


async def test_a_node_that_forwards_nothing_loses_its_vip_and_is_named_until_its_repair():
    async with open_web(serving_tests=True) as web:

        async def list_failing():
            documents = [await web.cluster.status(name) for name in (web.second, web.third)]
            return [test["node"] for each in documents for test in each["failed_tests"]]

        await cause(web.cluster, web.first, Illness.NO_FORWARDING)
        await until(lambda: web.try_request() and web.find_owner() == web.second)  # a client must fail
        await until(lambda: f"{web.first}: {FAILS_TESTS}" in web.read_annotation(MOVES_ANNOTATION))
        await until(list_failing, lambda nodes: nodes == [web.first])
        await until(lambda: web.list_events("NodeFailsTests"))
        await repair(web.cluster, web.first, Illness.NO_FORWARDING)
        await until(list_failing, lambda nodes: not nodes)
        assert web.find_owner() == web.second


async def test_of_two_nodes_a_cordon_reaches_an_owner_without_the_api_and_a_reboot_is_no_upgrade():
    async with open_cluster(nodes=2) as cluster:
        cluster.lan.limit_frames()
        web = Web(cluster, (await cluster.addresses())["web"][0])
        await until(lambda: web.find_owner() == web.read_annotation(NODE_ANNOTATION) and web.try_request())
        first = web.read_annotation(NODE_ANNOTATION)
        (second,) = cluster.lan.nodes.keys() - {first}
        await cause(cluster, first, Illness.NO_API)
        web.cordon(first)
        await until(lambda: web.find_owner() == second)
        await cause(cluster, second, Illness.SLOW_SHUTDOWN)
        await until(lambda: cluster.status(first), lambda found: found["vips"][0]["owner"] == first)
