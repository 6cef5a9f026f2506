"""Tests the application's clients against one of its servers, on a LAN without a cluster."""

from __future__ import annotations

import json
import signal
import sys
from typing import get_args

import pytest

from lab.application import clients, server
from lab.application.attempts import FLOWS, HANGS, Attempt, Kind, Target
from tests.lab.lans import open_lan
from tests.tools.waiting import PATIENCE, until

pytestmark = pytest.mark.netns


def command(lan, kinds):
    targets = [Target(kind, kind, str(lan.nodes["node-1"].ipv4), server.PORT, "api") for kind in kinds]
    flags = [f"--netns={lan.client.netns}", f"--seconds={PATIENCE}"]
    return [sys.executable, "-m", clients.__name__, *flags, *map(json.dumps, targets)]


def read_attempts(process):
    lines = process.log.read_text().split("\n")[:-1]
    return [Attempt(*json.loads(line)) for line in lines if line != clients.READY]


async def test_a_client_sends_nothing_outside_its_network_namespace(tmp_path):
    with open_lan(tmp_path) as (lan, _, processes):
        client = processes.start("client", command(lan, ["connect"]), namespace=lan.control_plane.netns)
        assert await client.wait(PATIENCE) == 1
        assert "not in the lab's network namespace" in client.tail()


@pytest.mark.system
@pytest.mark.alone
@pytest.mark.long
async def test_the_clients_record_a_silent_server_as_timeouts_and_hanging_connections(tmp_path):
    with open_lan(tmp_path) as (lan, _, processes):
        node, kinds = lan.nodes["node-1"], set(get_args(Kind)) - {"request"}
        serve = [sys.executable, "-m", server.__name__, "api-1", str(node.ipv4)]
        processes.start("server", serve, namespace=node.netns)
        client = processes.start("client", command(lan, kinds), namespace=lan.client.netns)

        def has_sent_for_a_while():
            return sum(each.target == "stream" for each in read_attempts(client)) > 4 * FLOWS

        await until(has_sent_for_a_while)
        assert {(each.pod, each.error) for each in read_attempts(client)} == {("api-1", "")}
        lan.cut(node.name, silent=True)

        def has_noticed():
            return {each.target for each in read_attempts(client) if each.error} == kinds - {"busy", "idle"}

        await until(has_noticed)
        client.send(signal.SIGTERM)
        assert await client.wait(PATIENCE) == 0
        hanging = [each.target for each in read_attempts(client) if each.error == HANGS]
        assert sorted(hanging) == ["busy"] * FLOWS + ["idle"] * FLOWS
