"""Tests which nodes get the connections of a Service (speaker/controlplane/balance)."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio

from crier.election.candidates import ServiceOptions
from crier.kube.model.service import ServicePort
from speaker.balance import flows
from speaker.balance.service_shares import Port, Share
from speaker.controlplane.balance import controller
from speaker.controlplane.balance.controller import LOOK_INTERVAL, SETTLE_INTERVAL, Balancing
from speaker.controlplane.balance.growth import DELAY, Growth
from speaker.controlplane.balance.new_places import PATIENCE, NewPlaces
from speaker.controlplane.balance.plan import Place, SharePlanner
from speaker.controlplane.balance.told_flows import RESEND_INTERVAL, ToldFlows
from speaker.controlplane.dataplane_state import DataPlaneState
from speaker.controlplane.l2_plan import plan
from speaker.ipc.messages import Hello, Members, MemberStatus, MovedFlows, VipStatus, VipStatuses
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    node,
    nodes,
    on_node,
    service,
    slice_of,
    view,
)

IP = "10.20.30.1"
ALL = frozenset("abc")
HTTP = Port(IP, "TCP", 80)
VIP = ip_address(IP).packed


def make_plan(*endpoints, local=False, found=None, ads=None, affinity="None", check_port=0, same_node=False):
    web = replace(
        service("web", IP, local=local),
        ports=(ServicePort("TCP", 80), ServicePort("SCTP", 81)),
        session_affinity=affinity,
        health_check_node_port=check_port,
        prefers_same_node=same_node,
    )
    configured = configuration(*(ads or [ad_object()]))
    return plan(
        view([web], [slice_of("web", *endpoints)], found or nodes(*ALL), configured), "a", ServiceOptions()
    )


def shares(planned, able=ALL, waiting=frozenset()):
    planner = SharePlanner()
    planner.plan(planned, able, waiting)
    return planner.shares


def test_with_policy_cluster_all_candidates_serve_all_ports():
    wanted = Share((("a", 1), ("b", 1), ("c", 1)))
    assert shares(make_plan(endpoint("a"))) == {HTTP: wanted, Port(IP, "SCTP", 81): wanted}


def test_with_policy_local_nodes_serve_in_proportion_to_their_ready_endpoints():
    endpoints = [endpoint("a"), endpoint("b"), endpoint("b"), endpoint("c", ready=False, serving=True)]
    assert shares(make_plan(*endpoints, local=True))[HTTP].weights == (("a", 1), ("b", 2))


def test_a_service_that_prefers_the_same_node_needs_no_second_node_if_possible():
    """Otherwise a connection would end with the node that translates it, although its pod is elsewhere."""
    endpoints = [endpoint("b"), endpoint("b"), endpoint("c")]
    assert shares(make_plan(*endpoints, same_node=True))[HTTP].weights == (("b", 2), ("c", 1))
    only_a = make_plan(*endpoints, same_node=True, ads=[ad_object(nodeSelectors=on_node("a"))])
    assert shares(only_a)[HTTP].weights == (("a", 1),)


def test_terminating_endpoints_serve_if_no_other_is_ready():
    endpoints = [endpoint("a", ready=False, serving=True), endpoint("b", ready=False, serving=False)]
    assert shares(make_plan(*endpoints, local=True))[HTTP].weights == (("a", 1),)


def test_nodes_that_may_not_announce_the_address_do_not_serve():
    only_two = make_plan(endpoint("a"), ads=[ad_object(nodeSelectors=on_node("a", "b"))])
    assert shares(only_two)[HTTP].weights == (("a", 1), ("b", 1))
    drained = make_plan(endpoint("a"), found=[node("a", drain="*"), node("b"), node("c")])
    assert shares(drained)[HTTP].weights == (("b", 1), ("c", 1))


def test_nodes_that_cannot_serve_for_others_get_nothing():
    assert shares(make_plan(endpoint("a")), able=frozenset("ab"))[HTTP].weights == (("a", 1), ("b", 1))
    assert shares(make_plan(endpoint("a")), able=frozenset("a")) == {}


def test_client_affinity_is_kept():
    assert shares(make_plan(endpoint("a"), affinity="ClientIP"))[HTTP].sticky


def test_a_new_endpoint_waits_for_its_kube_proxy():
    planned = make_plan(endpoint("a"), endpoint("b"), local=True, check_port=30123)
    planner, new = SharePlanner(), NewPlaces()
    planner.plan(planned, ALL, frozenset())
    new.update(planner.find_places().keys(), 0.0)
    assert not new.waiting  # older than this speaker

    more = make_plan(endpoint("a"), endpoint("b"), endpoint("c"), local=True, check_port=30123)
    planner.plan(more, ALL, new.waiting)
    assert planner.find_places()[Place("default/web", "c")] == 30123
    new.update(planner.find_places().keys(), 1.0)
    assert new.waiting == {Place("default/web", "c")}
    planner.plan(more, ALL, new.waiting)
    assert planner.shares[HTTP].weights == (("a", 1), ("b", 1))

    new.answered({Place("default/web", "c"): False}, 1.1)
    assert new.waiting
    new.answered({Place("default/web", "c"): True}, 1.2)
    planner.plan(more, ALL, new.waiting)
    assert planner.shares[HTTP].weights == (("a", 1), ("b", 1), ("c", 1))


def test_a_kube_proxy_that_cannot_be_asked_delays_an_endpoint_only_for_a_while():
    new = NewPlaces()
    new.update(frozenset(), 0.0)
    new.update({Place("default/web", "a")}, 1.0)
    new.answered({}, 1.0 + PATIENCE)
    assert not new.waiting


def test_new_endpoints_serve_at_once_if_there_is_no_other():
    planned = make_plan(endpoint("c"), local=True, check_port=30123)
    waiting = frozenset({Place("default/web", "c")})
    assert shares(planned, waiting=waiting)[HTTP].weights == (("c", 1),)


class FakeKernel:
    """Has the shares, and the open flows of each test."""

    def __init__(self) -> None:
        self.shares = None
        self.open = make_flows([1])
        self.times = {}
        self.renewed = {}

    def find_renewed(self):
        return self.renewed

    def are_there(self):
        return self.shares is not None

    def write(self, shares):
        self.shares = shares

    def find_flows(self, vips, most, *, begun=False):
        assert vips == {VIP}
        return self.open


class FakeKubeProxy:
    works = True

    async def check(self):
        pass


def member(name, *, reachable=True):
    return MemberStatus(name, "10.0.0.1", 7946, "alive", reachable, balances=True)


def flows_of(message):
    """Return the IPv4 flows of a message, and the addresses whose flows are complete."""
    (decoded,) = map(flows.decode, message.messages)
    return decoded.elements, decoded.addresses


def make_flows(numbers):
    return {"4": {number.to_bytes(20): b"node" for number in numbers}}


@pytest.fixture
def no_real_time(autojump_clock, monkeypatch):
    """Let nothing depend on the time that a thread or the processor needs."""

    async def call(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", call)
    monkeypatch.setattr(controller, "LOOK_FACTOR", 0.0)
    monkeypatch.setattr(controller, "SETTLE_FACTOR", 0.0)


async def test_other_speakers_know_all_open_flows(no_real_time):
    """Also those that follow the shares, because these can change in the moment in which this node dies."""
    state, sent = DataPlaneState(Hello(1, "a", 0, True, 1)), []
    state.record(VipStatuses(1, (VipStatus(IP, "a", True, (), False, 0, 0, 0),)))
    state.record(Members((member("a"), member("b")), joined=False, complete=True))
    balancing = Balancing(state, sent.append, lambda: None, FakeKubeProxy())
    balancing._kernel = kernel = FakeKernel()
    assert balancing.has_other_nodes()
    await balancing.apply(make_plan(endpoint("a")))

    def take():
        told = [flows_of(message) for message in sent if isinstance(message, MovedFlows)]
        sent.clear()
        return told

    one, both = make_flows([1])["4"], make_flows([1, 2])["4"]
    assert take() == [(one, {VIP})]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(balancing.run)
        await trio.sleep(4.5 * LOOK_INTERVAL)
        assert take() == [(one, {VIP})]  # b may have missed the first list
        for node in (b"next", b"node"):  # new connections from the port of a known one, and from another
            kernel.open = {"4": dict.fromkeys(one, node)}
            kernel.renewed = {"4": dict.fromkeys(both, node)}
            await trio.sleep(1.5 * SETTLE_INTERVAL)
            assert take() == [(kernel.open["4"], set())]
        kernel.open = make_flows([1, 2])
        await trio.sleep(4 * LOOK_INTERVAL)
        assert take() == [(make_flows([2])["4"], set())]
        state.record(Members((member("a"), member("b"), member("c")), joined=True, complete=True))
        await trio.sleep(4 * LOOK_INTERVAL)
        assert take() == [(both, {VIP})]
        await balancing.apply(make_plan(endpoint("a")))
        for number in range(3, 9):  # b must know them before the shares change
            kernel.open = make_flows(range(1, number + 1))
            await trio.sleep(1.5 * SETTLE_INTERVAL)
            assert take() == [(make_flows([number])["4"], set())]
        assert kernel.shares[HTTP].weights == (("a", 1), ("b", 1))
        await trio.sleep(3 * SETTLE_INTERVAL)
        assert kernel.shares[HTTP].weights == (("a", 1), ("b", 1), ("c", 1))
        assert take() == [(kernel.open["4"], {VIP})]
        nursery.cancel_scope.cancel()


def test_a_share_grows_only_when_open_connections_are_known():
    def limit(now, **weights):
        wanted = {HTTP: Share(tuple(weights.items()))}
        return dict(growth.limit(wanted, written, now)[HTTP].weights)

    growth, written = Growth(), None
    assert limit(0.0, a=1, b=1) == {"a": 1, "b": 1}, "a speaker that starts does not know the older shares"
    written = {HTTP: Share((("a", 2), ("b", 1)))}
    assert limit(1.0, a=1, b=2, c=1) == {"a": 1, "b": 1}, "smaller shares need no delay"
    assert growth.ends_at == 1.0 + DELAY
    assert limit(1.5, a=1, b=2, c=2) == {"a": 1, "b": 1}
    assert limit(1.0 + DELAY, a=1, b=2, c=2) == {"a": 1, "b": 2, "c": 2}
    assert limit(3.0, c=1) == {"c": 1}, "no other node is left"
    assert growth.ends_at == float("inf")


def test_other_speakers_forget_ended_flows_soon():
    """Otherwise they would use them for later connections from the same ports."""
    told = ToldFlows("a")
    told.tell_all({VIP}, make_flows([1, 2]), {}, 0.0)
    message = told.update({VIP}, make_flows([2]), {}, 1.0)
    assert flows_of(message) == (make_flows([1])["4"], frozenset())
    (decoded,) = map(flows.decode, message.messages)
    assert set(decoded.times.values()) == {flows.ENDED}
    assert told.update({VIP}, make_flows([2]), {}, 2.0) is None


def test_a_flow_from_the_port_of_one_that_has_just_ended_is_told_at_once():
    told, renewed = ToldFlows("a"), {"4": {(1).to_bytes(20): b"next"}}
    told.tell_all({VIP}, make_flows([1]), {}, 0.0)
    told.update({VIP}, make_flows([]), {}, 1.0)
    assert told.correct(make_flows([1, 2])) is None, "the others know the right node, or none"
    assert flows_of(told.correct(renewed)) == (renewed["4"], frozenset())
    assert told.correct(renewed) is None
    told.update({VIP}, make_flows([]), {}, 2.0)
    told.update({VIP}, make_flows([]), {}, 60.0)
    assert told.is_empty


def test_if_there_are_too_many_flows_a_missing_one_may_still_be_open():
    told = ToldFlows("a")
    told.tell_all({VIP}, make_flows([1]), {}, 0.0)
    assert flows_of(told.update({VIP}, make_flows([2]), {}, 1.0, most=1)) == (
        make_flows([2])["4"],
        frozenset(),
    )


def test_all_flows_are_sent_again_before_other_speakers_forget_them():
    told = ToldFlows("a")
    told.tell_all({VIP}, make_flows([1]), {}, 0.0)
    assert told.update({VIP}, make_flows([1]), {}, RESEND_INTERVAL - 1.0) is None
    assert flows_of(told.update({VIP}, make_flows([1]), {}, RESEND_INTERVAL)) == (make_flows([1])["4"], {VIP})


def test_a_flow_from_the_port_of_an_old_one_is_new():
    told = ToldFlows("a")
    told.tell_all({VIP}, make_flows([1]), {}, 0.0)
    message = told.update({VIP}, {"4": {(1).to_bytes(20): b"next"}}, {}, 1.0)
    assert not message.is_complete
    assert flows_of(message) == ({(1).to_bytes(20): b"next"}, frozenset())
