"""Runs the feature on the virtual clock.  `Node` stands for the control plane and for the BPF program."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from crier.inspect.move_tests import Tally
from crier.inspect.port_clients import Port
from crier.inspect.speaker_documents import SpeakerDocument
from crier.kube.model.service import Service, ServicePort
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.features.clients import feature
from speaker.features.persistence.kernel.layout import Attempts

SERVED, DEAD, DENIED = Attempts(5, 5, 5, 5, served_on_lan=5), Attempts(5, 0, 5), Attempts(5)
PORTS = ServicePort("TCP", 53), ServicePort("UDP", 53)
DNS, WEB, FAR = (
    Service(namespace="default", name=name, uid=name, ports=PORTS) for name in ("dns", "web", "far")
)
VIPS = {"dns": "192.0.2.1", "web": "2001:db8::2", "far": "192.0.2.3"}
TCP, UDP = (Port(VIPS["dns"], each.protocol, 53) for each in PORTS)


class Node:
    """It announces `dns` in layer 2, and `web` by BGP."""

    def __init__(self, monkeypatch, nursery):
        self.events, self.watched, self._counted = [], [], {}
        self.context = Mock(announced_in_layer2={DNS.key}, record_event=self.events.append)
        self.context.settings = Mock(node_name="a", balance=False)
        self.context.bgp.announced, self.context.dataplane.addresses = {WEB.key: ()}, None
        self.persistence = Mock(manager=Mock(may_miss_replies=False))
        monkeypatch.setattr(feature, "AttemptCounters", lambda _: self)
        monkeypatch.setattr(trio.to_thread, "run_sync", run_at_once)
        self.feature = feature.ClientHealth(self.context, self.persistence)
        self.set_services(DNS, WEB, FAR)
        nursery.start_soon(self.feature.start, nursery)

    def set_services(self, *services):
        planned = {each.key: PlannedService(each, (), "", (VIPS[each.name],)) for each in services}
        self.feature.handle_plan(L2Plan(services=planned), Mock())

    def watch(self, ports, _subnets):
        self.watched = list(ports)

    def take_increases(self):
        return {port: counted for port, counted in self._counted.items() if port in self.watched}

    async def run(self, seconds, counted=None):
        self._counted = counted or {}
        await trio.sleep(seconds)

    def list_states(self):
        return [(each.protocol, each.state) for each in self.feature.add_status(SpeakerDocument("a")).clients]

    def read_metric(self, name):
        (family,) = (
            each for each in self.feature.list_metrics() if each.name == f"crier_speaker_client_{name}"
        )
        return {labels[0]: value for labels, value in family.samples()}


async def run_at_once(function, *arguments):
    return function(*arguments)


@pytest.fixture
async def node(monkeypatch, nursery):
    started = Node(monkeypatch, nursery)
    await started.run(1.5)
    return started


async def test_it_watches_what_the_node_announces_or_has_announced_and_with_balance_all(autojump_clock, node):
    node.context.announced_in_layer2 = set()
    await node.run(2)
    assert {each.address for each in node.watched} == {VIPS["dns"], VIPS["web"]}
    node.context.settings.balance = True
    node.set_services(WEB, FAR)
    await node.run(2)
    assert {each.address for each in node.watched} == {VIPS["web"], VIPS["far"]}


async def test_an_outage_of_two_ports_is_one_event_and_an_alert_until_a_reply(autojump_clock, node):
    await node.run(3, {TCP: SERVED, UDP: SERVED})
    await node.run(55, {TCP: DEAD, UDP: DEAD})
    assert (node.events, node.list_states()) == ([], [("TCP", "failing"), ("UDP", "failing")])
    await node.run(100, {TCP: DEAD, UDP: DEAD})
    assert [(each.about.name, each.reason) for each in node.events] == [("dns", "ClientsFail")]
    assert node.read_metric("outage") == {VIPS["dns"]: 1}
    await node.run(1, {TCP: SERVED, UDP: SERVED})
    assert node.read_metric("outage") == {}
    await node.run(62)
    assert node.list_states() == []


async def test_the_last_attempt_fails_although_no_further_one_comes(autojump_clock, node):
    await node.run(1, {TCP: DENIED, UDP: DENIED})
    await node.run(3)
    assert node.feature.take_client_attempts() == {TCP: Tally(5, 5), UDP: Tally(5, 0)}
    assert node.feature.take_client_attempts() == {}
    assert [*node.read_metric("attempts_total").values(), *node.read_metric("failures_total").values()] == [
        10,
        5,
    ]


async def test_udp_does_not_fail_if_a_plugin_may_hide_its_replies(autojump_clock, node):
    node.persistence.manager.may_miss_replies = True
    await node.run(3, {TCP: SERVED, UDP: SERVED})
    await node.run(10, {TCP: DEAD, UDP: DEAD})
    assert node.list_states() == [("TCP", "failing"), ("UDP", "served")]


@pytest.mark.parametrize(
    ("fields", "counted", "state"),
    [
        ({}, DENIED, "failing"),
        ({"has_source_ranges": True}, DENIED, "unreplied"),
        ({"has_source_ranges": True}, DENIED._replace(refusals=5), "failing"),
        ({"ports": tuple(ServicePort("TCP", 50 + each) for each in range(9))}, DENIED, "unreplied"),
    ],
)
async def test_strangers_may_fail_at_source_ranges_and_in_a_range_of_ports(
    autojump_clock, node, fields, counted, state
):
    node.set_services(replace(DNS, **fields))
    await node.run(10, {TCP: counted})
    assert node.list_states() == [("TCP", state)]


async def test_a_new_service_on_the_same_port_has_no_history(autojump_clock, node):
    await node.run(3, {UDP: SERVED})
    node.set_services(replace(DNS, uid="new"))
    await node.run(100, {UDP: DEAD})
    assert (node.list_states(), node.events) == ([("UDP", "unreplied")], [])


async def test_the_series_are_bounded_and_end_with_their_vip(autojump_clock, node, monkeypatch):
    monkeypatch.setattr(feature, "MAX_VIP_LABELS", 1)
    await node.run(2, {TCP: SERVED, Port(VIPS["web"], "TCP", 53): SERVED})
    assert node.read_metric("attempts_total") == {VIPS["dns"]: 10, "other": 10}
    node.set_services(WEB)
    await node.run(2)
    assert list(node.read_metric("attempts_total")) == ["other"]
