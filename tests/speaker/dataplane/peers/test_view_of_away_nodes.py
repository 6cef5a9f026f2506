"""Tests which pings speaker a plans for a node without a speaker, and how their results reach its view.

`Viewer` is that speaker, by default with the peers b and c.  Its methods return the view after the change,
and `run` fails if `Peers` does not ask for a refresh in time.
"""

import pytest

from crier.net.packets import ip_to_bytes
from memberlist import State
from speaker.dataplane.peers.away_nodes import HUNG_TIME
from speaker.dataplane.peers.pinger import ROUTED, PingReply, Target
from tests.speaker.dataplane.peers.viewer import PORT, Viewer, find_target

ON_ETH0, ON_ETH1 = find_target("b", 0), find_target("b", 1)


def test_the_view_follows_an_away_node_through_a_hiccup_to_its_death():
    a = Viewer(hiccup_time=1.0)
    a.make_away("b")
    a.silence("b")
    view = a.run(0.5)
    assert (view.away, view.in_hiccup, view.down) == ({"b"}, {"b"}, set())
    view = a.run(1.5)
    assert (view.away, view.in_hiccup, view.down) == (set(), set(), {"b"})


def test_pings_that_change_nothing_cause_no_new_view():
    a = Viewer()
    assert a.make_away("b") is a.run(1.0)


@pytest.mark.parametrize(
    ("reply", "hung", "crashed"),
    [
        (PingReply.PORT_OPEN, {"b"}, set()),
        (PingReply.PORT_CLOSED, set(), {"b"}),
        (PingReply.ECHO, set(), set()),
    ],
)
def test_a_test_of_the_gossip_port_shows_why_a_speaker_has_vanished(reply, hung, crashed):
    a = Viewer()
    a.port_reply = reply
    assert not a.make_away("b").hung
    assert {ping.target for ping in a.pings if ping.tests_port} == {ON_ETH0}
    view = a.run(HUNG_TIME + 0.1)
    assert (view.hung, view.crashed) == (hung, crashed)


def test_a_node_whose_vips_get_no_replies_is_not_away_any_more():
    a = Viewer()
    a.make_away("b")
    a.peers.mark_failed("b")
    assert not a.view.away


@pytest.mark.parametrize("is_routed", [False, True])
def test_each_address_gets_one_ping_at_the_nodes_own_gossip_port(is_routed):
    a, behind_router = Viewer(), "192.0.2.2"
    a.change("b", port=PORT + 1, reachable=False, **({"address": behind_router} if is_routed else {}))
    a.run(0.001)
    routed = [(Target(ip_to_bytes(behind_router), b""), ROUTED)] if is_routed else []
    assert [(ping.target, ping.interface) for ping in a.pings] == [
        (ON_ETH0, "eth0"),
        (ON_ETH1, "eth1"),
        *routed,
    ]
    assert {ping.port for ping in a.pings} == {PORT + 1}


def test_a_node_that_only_a_report_names_is_pinged_and_recognized_while_it_is_away():
    a = Viewer("c")
    a.peers.handle_away_reports([("b", ON_ETH0)], a.now)
    assert "b" in a.view.working_nodes
    view = a.run(0.1)
    assert {(ping.target, ping.port) for ping in a.pings} == {(ON_ETH0, PORT)}
    assert view.macs["b"].macs == (ON_ETH0.mac,)
    a.silence("b")
    assert "b" not in a.run(0.2).macs


@pytest.mark.parametrize(
    ("interfaces", "assumed"), [({"eth1"}, (ON_ETH1,)), ({"eth0"}, ()), ({"eth*"}, ()), ({"eth2"}, ())]
)
def test_an_away_node_is_only_assumed_on_a_lan_that_filters_the_pings(interfaces, assumed):
    a = Viewer()
    a.silent.add(ON_ETH1)
    a.make_away("b")
    assert a.peers.list_assumed_targets("b", frozenset(interfaces)) == assumed


@pytest.mark.parametrize(("balances", "away"), [(False, {"b"}), (True, set())])
def test_an_away_node_loses_its_vips_if_it_may_pass_connections_to_a_failed_node(balances, away):
    a = Viewer("bcd", balances=balances)
    assert a.make_away("b").away == {"b"}
    assert a.gossip("c", State.LEFT).away == away
    a.gossip("b")
    assert a.make_away("b").away == {"b"}, "its new speaker has made new shares"


@pytest.mark.parametrize(("state", "away"), [(State.ALIVE, {"b"}), (State.DEAD, set())])
def test_a_new_speaker_believes_the_announcement_of_a_stop_only_while_gossip_reaches_its_sender(state, away):
    a = Viewer("c")
    a.gossip("b", state, stopping=True)
    assert a.run(0.1).away == away


def test_a_late_reply_from_the_gossip_port_reaches_the_view_too():
    a = Viewer()
    a.make_away("b")
    a.port_reply = PingReply.PORT_CLOSED
    assert a.run(1.0).crashed == {"b"}
