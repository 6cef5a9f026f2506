"""Tests what the feature sends and reports, with a fake data plane and given results of SYNs."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest
import trio
from msgspec.structs import replace

from crier.documents.move_tests import Tally
from crier.documents.port_clients import Port
from crier.documents.speaker_documents import FailedTest, SpeakerDocument
from speaker.features.serving import feature
from speaker.ipc.messages import AskForTests, FailingPorts, TcpPort
from speaker.ipc.verdicts import NodeVerdict, VerdictKind
from tests.speaker.controlplane.builders import node
from tests.speaker.features.serving.one_speaker import HTTP, VIP, OneSpeaker, fails
from tests.speaker.features.serving.world import World


async def test_a_service_with_two_addresses_gets_one_event(autojump_clock, monkeypatch):
    addresses = ["192.0.2.1", "2001:db8::1"]
    plane = World().add("web", ips=addresses).planes["n1"]
    verdicts = [NodeVerdict(each, "n0", VerdictKind.FAILS, "n1", 60, "n2") for each in addresses]
    tester = Mock(plan_round=lambda *_: [Mock(syns={})], judge_round=lambda *_: list(verdicts))
    monkeypatch.setattr(feature, "Tester", lambda *_: tester)
    recorded = []
    tests = feature.ServingTests(
        Mock(
            dataplane=plane.dataplane,
            record_event=recorded.append,
            take_client_attempts=dict,
            send_test_syns=AsyncMock(return_value=[]),
        )
    )
    tests.handle_plan(plane.plan, Mock(nodes=plane.nodes))
    with trio.move_on_after(feature.ROUND_INTERVAL / 2):
        async with trio.open_nursery() as nursery:
            await tests.start(nursery)
    assert [(each.about.name, each.reason) for each in recorded] == [("web", "NodeFailsTests")]


class Running(OneSpeaker):
    """The feature on one node.  All SYNs through node a fail, also those of its clients."""

    def __init__(self, me="b", *, serving_tests=True, balance=False, is_current=True, **fields):
        super().__init__(me, **{"pods": "dd"} | fields)
        self.sent, self.events, self.tested = [], [], []
        self.context = Mock(dataplane=self.dataplane, send=self.sent.append, record_event=self.events.append)
        self.context.settings = Mock(
            node_name=me, hiccup_time=2.0, serving_tests=serving_tests, balance=balance
        )
        self.context.cluster.is_current = is_current
        self.context.take_client_attempts = lambda: {Port(HTTP.address, "TCP", HTTP.number): Tally(5, 5)}
        self.context.send_test_syns = self._send_syns
        self.feature = feature.ServingTests(self.context)
        self.feature.handle_plan(self.plan, self.view)

    async def _send_syns(self, targets, _):
        syns = {each: count for each, count in targets.items() if each.node != "b"}
        self.tested += [(each.node, TcpPort(each.address, each.port)) for each in syns]
        return [
            replace(each, sent=count, accepted=count * (each.node != "a")) for each, count in syns.items()
        ]

    async def run(self, rounds):
        with trio.move_on_after(rounds - 0.5):
            async with trio.open_nursery() as nursery:
                await self.feature.start(nursery)

    @property
    def verdicts(self):
        return [verdict for message in self.sent for verdict in getattr(message, "verdicts", ())]


@pytest.mark.parametrize(
    ("serving_tests", "balance", "asks"), [(True, False, True), (False, True, True), (False, False, False)]
)
async def test_an_owner_reports_failing_clients(autojump_clock, serving_tests, balance, asks):
    owner = Running("a", serving_tests=serving_tests, balance=balance)
    await owner.run(3)
    assert owner.sent == [AskForTests(("b", "c"), (HTTP,))] * asks


async def test_a_report_leads_to_a_verdict_and_an_event(autojump_clock):
    speaker = Running()
    speaker.feature.handle_failing_ports(FailingPorts("a", (HTTP,)))
    await speaker.run(4)
    assert (speaker.verdicts, len(speaker.events)) == ([fails(successor="d")], 1)


@pytest.mark.parametrize(
    ("verdict", "events"),
    [
        (fails(successor="d"), 0),
        (fails(successor="c"), 1),
        (replace(fails(), kind=VerdictKind.SERVES), 0),
        (replace(fails(), kind=VerdictKind.RECOVERED), 0),
    ],
)
async def test_only_another_successor_causes_a_second_event(autojump_clock, monkeypatch, verdict, events):
    tester = Mock(plan_round=lambda *_: [Mock(syns={})], judge_round=lambda *_: [verdict])
    monkeypatch.setattr(feature, "Tester", lambda *_: tester)
    speaker = Running()
    speaker.set_vip(fails(successor="d"))
    await speaker.run(1)
    assert len(speaker.events) == events


async def test_a_peer_that_goes_away_is_swept(autojump_clock):
    speaker = Running()
    await speaker.run(2)
    speaker.set_members(away="a")
    speaker.feature.handle_members()
    await speaker.run(1)
    assert speaker.tested == [("a", HTTP)]


async def test_the_last_speaker_compares_a_crashed_node_with_its_own(autojump_clock):
    speaker = Running(names="ab", pods="bb")
    speaker.set_members(crashed="a")
    speaker.context.connect_half_open = AsyncMock(
        side_effect=lambda _, targets, __, syns: [replace(targets[0], sent=syns, accepted=syns)]
    )
    await speaker.run(4)
    assert speaker.verdicts == [fails(successor="b", blames_node=False)]
    assert speaker.context.connect_half_open.await_count == 3


@pytest.mark.parametrize("is_current", [True, False])
async def test_only_a_speaker_with_a_current_view_gives_orders(autojump_clock, is_current):
    speaker = Running("d", is_current=is_current)
    speaker.replan(a=node("a", excluded=True))
    speaker.feature.handle_plan(speaker.plan, speaker.view)
    await speaker.run(3)
    assert [each.kind for each in speaker.verdicts] == [VerdictKind.ORDER] * is_current


async def test_the_status_has_the_failures_that_this_speaker_has_found(monkeypatch):
    speaker, empty = Running(), SpeakerDocument("b", "1", True, (), ())
    assert speaker.feature.add_status(empty).failed_tests == ()
    speaker.set_vip(fails("a", author="b"), fails("c", author="d"))
    speaker.feature.handle_vip_statuses()
    assert speaker.feature.add_status(empty).failed_tests == (FailedTest("a", (VIP,)),)
