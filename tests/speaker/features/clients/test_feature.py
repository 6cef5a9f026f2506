"""Runs the feature on the virtual clock.  `Node` stands for the control plane and for the BPF program."""

from __future__ import annotations

import random
from dataclasses import replace
from unittest.mock import Mock

import pytest
import trio

from crier.documents.move_tests import Tally
from crier.documents.port_clients import Port
from crier.documents.speaker_documents import SpeakerDocument
from crier.kube.model.service import Service, ServicePort
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.features.clients import feature
from speaker.features.persistence.kernel.layout import Attempts

SERVED, SILENT, REFUSED = Attempts(10, 10, served_on_lan=10), Attempts(5), Attempts(5, refusals=5)
PORTS = ServicePort("TCP", 53), ServicePort("UDP", 53)
DNS, WEB, FAR = (
    Service(namespace="default", name=name, uid=name, ports=PORTS) for name in ("dns", "web", "far")
)
VIPS = {"dns": "192.0.2.1", "web": "2001:db8::2", "far": "192.0.2.3"}
TCP, UDP = (Port(VIPS["dns"], each.protocol, 53) for each in PORTS)


class Node:
    """It announces `dns` in layer 2, and `web` by BGP."""

    def __init__(self, monkeypatch, nursery):
        self.watched, self._counted = [], {}
        self.context = Mock(announced_in_layer2={DNS.key})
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
        return {labels: value for labels, value in family.samples() if value}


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


async def test_a_change_of_pods_or_of_another_nodes_service_lists_no_ports(autojump_clock, node):
    node.watched = None
    node.set_services(DNS, WEB, replace(FAR, ports=()))  # new objects, as after a change of the pods
    await node.run(2)
    assert node.watched is None


@pytest.mark.parametrize("seed", range(5))
async def test_it_watches_the_present_ports_after_any_changes(autojump_clock, node, seed):
    rng, watched = random.Random(seed), {DNS.key, WEB.key}
    services = {each.key: each for each in (DNS, WEB, FAR)}
    for _ in range(30):
        changed = rng.choice((DNS, WEB, FAR))
        match rng.choice(("ports", "delete", "announce", "nothing")):
            case "ports":
                services[changed.key] = replace(changed, ports=(ServicePort("TCP", rng.randint(1, 3)),))
            case "delete":
                services.pop(changed.key, None)
            case "announce":
                node.context.announced_in_layer2 ^= {changed.key}
        node.set_services(*services.values())
        await node.run(1)
        watched = (watched | node.context.announced_in_layer2 | {WEB.key}) & services.keys()
        assert set(node.watched) == {
            Port(VIPS[services[key].name], each.protocol, each.port)
            for key in watched
            for each in services[key].ports
        }


async def test_the_metrics_have_each_port(autojump_clock, node):
    await node.run(3, {TCP: SERVED, UDP: SERVED})
    await node.run(4, {TCP: REFUSED, UDP: SILENT})
    await node.run(2)
    assert node.list_states() == [("TCP", "failing"), ("UDP", "failing")]
    tcp, udp = ((VIPS["dns"], protocol, "53") for protocol in ("TCP", "UDP"))
    assert node.read_metric("attempts_total") == {tcp: 50, udp: 50}
    assert node.read_metric("replies_total") == {tcp: 30, udp: 30}
    assert node.read_metric("refusals_total") == {tcp: 20}
    assert node.read_metric("failures_total") == {tcp: 20, udp: 20}
    assert node.read_metric("reliable_udp_port") == {udp: 1}
    node.set_services(replace(DNS, has_source_ranges=True))
    await node.run(62)
    assert (node.list_states(), node.read_metric("reliable_udp_port")) == ([], {})


async def test_an_idle_port_has_series_and_a_range_shares_one(autojump_clock, node):
    node.set_services(replace(DNS, ports=tuple(ServicePort("TCP", each) for each in (21, 5000, 5001, 5002))))
    await node.run(2)
    samples = next(node.feature.list_metrics()).samples()
    assert [(labels[2], value) for labels, value in samples] == [("21", 0), ("range", 0)]


async def test_a_reliable_port_of_a_range_gets_its_own_series_if_there_is_room(
    autojump_clock, node, monkeypatch
):
    monkeypatch.setattr(feature, "MAX_SERIES_WITH_RANGES", 2)
    node.set_services(replace(DNS, ports=tuple(ServicePort("TCP", each) for each in (80, 81, 82))))
    await node.run(1)
    second, third = (Port(VIPS["dns"], "TCP", each) for each in (81, 82))
    await node.run(3, {second: SERVED})
    await node.run(3, {third: SERVED})
    await node.run(3, {second: REFUSED})
    assert {labels[2]: value for labels, value in node.read_metric("replies_total").items()} == {
        "81": 20,
        "range": 40,
    }
    assert node.read_metric("failures_total") == {(VIPS["dns"], "TCP", "81"): 15}


async def test_only_a_port_whose_known_clients_fail_has_an_outage(autojump_clock, node):
    await node.run(3, {TCP: SERVED, UDP: SERVED})
    await node.run(101, {TCP: SILENT._replace(of_known_clients=5), UDP: SILENT})
    assert node.read_metric("outage_seconds") == {(VIPS["dns"], "TCP", "53"): pytest.approx(100)}
    await node.run(200)
    assert node.read_metric("outage_seconds") == {}


async def test_the_last_attempt_fails_although_no_further_one_comes(autojump_clock, node):
    await node.run(1, {TCP: SILENT, UDP: SILENT})
    await node.run(3)
    assert node.feature.take_client_attempts() == {TCP: Tally(5, 5), UDP: Tally(5, 0)}
    assert node.feature.take_client_attempts() == {}


async def test_udp_does_not_fail_if_a_plugin_may_hide_its_replies(autojump_clock, node):
    node.persistence.manager.may_miss_replies = True
    await node.run(3, {TCP: SERVED, UDP: SERVED})
    await node.run(10, {TCP: SILENT, UDP: SILENT})
    assert node.list_states() == [("TCP", "failing"), ("UDP", "served")]


@pytest.mark.parametrize(
    ("fields", "counted", "state"),
    [
        ({}, SILENT, "failing"),
        ({"has_source_ranges": True}, SILENT, "unreplied"),
        ({"has_source_ranges": True}, REFUSED, "failing"),
        ({"ports": tuple(ServicePort("TCP", 50 + each) for each in range(9))}, SILENT, "unreplied"),
    ],
)
async def test_silence_is_no_failure_at_source_ranges_and_in_a_range_of_ports(
    autojump_clock, node, fields, counted, state
):
    node.set_services(replace(DNS, **fields))
    await node.run(10, {TCP: counted})
    assert node.list_states() == [("TCP", state)]


async def test_a_new_service_on_the_same_port_has_no_history(autojump_clock, node):
    await node.run(3, {UDP: SERVED})
    node.set_services(replace(DNS, uid="new"))
    await node.run(100, {UDP: SILENT})
    assert node.list_states() == [("UDP", "unreplied")]


async def test_the_series_are_bounded_and_end_with_their_vip(autojump_clock, node, monkeypatch):
    monkeypatch.setattr(feature, "MAX_SERIES", 1)
    await node.run(2, {TCP: SERVED, Port(VIPS["web"], "TCP", 53): SERVED})
    assert node.read_metric("attempts_total") == {(VIPS["dns"], "TCP", "53"): 20, feature.OTHER_PORTS: 20}
    node.set_services(WEB)
    await node.run(2)
    assert list(node.read_metric("attempts_total")) == [feature.OTHER_PORTS]
