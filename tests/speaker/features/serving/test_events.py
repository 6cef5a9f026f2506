"""Tests the Events about failing nodes, with the plan of a simulated speaker and given verdicts."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import trio

from speaker.features.serving import feature
from speaker.ipc.verdicts import NodeVerdict, Outcome
from tests.speaker.features.serving.world import World


async def test_a_service_with_two_addresses_gets_one_event(autojump_clock, monkeypatch):
    addresses = ["192.0.2.1", "2001:db8::1"]
    plane = World().add("web", ips=addresses).planes["n1"]
    verdicts = [NodeVerdict(each, "n0", Outcome.FAILS, "n1", 60, "n2") for each in addresses]
    tester = Mock(plan_round=lambda *_: [Mock(syns={})], judge_round=lambda *_: list(verdicts))
    monkeypatch.setattr(feature, "Tester", lambda *_: tester)
    monkeypatch.setattr(feature.SynRounds, "send", AsyncMock(return_value={}))
    recorded = []
    tests = feature.ServingTests(
        Mock(dataplane=plane.dataplane, record_event=recorded.append, count_client_syns=lambda _: {})
    )
    tests.handle_plan(plane.plan, Mock(nodes=plane.nodes))
    with trio.move_on_after(feature.ROUND_INTERVAL / 2):
        async with trio.open_nursery() as nursery:
            await tests.start(nursery)
    assert [(each.about.name, each.reason) for each in recorded] == [("web", "NodeFailsTests")]
