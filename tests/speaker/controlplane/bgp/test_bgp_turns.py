"""Tests the order in which nodes renew their BGP sessions, with simulated nodes and time.

`choose_peer_settings` returns the settings to use now, `states` the annotation's entries, and `why_held` the
reasons to wait.  The default hold time is 90 s.  With `together`, a node's sessions must all change at once.
A node waits up to `ANNOTATION_TIMEOUT` until the API shows its own entries (`confirmed`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from ipaddress import ip_address

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crier.kube.model.bfdprofile import BfdProfile
from crier.kube.model.bgppeer import BgpPeer
from speaker.controlplane.bgp.turns import (
    ANNOTATION_TIMEOUT,
    CHANGING,
    FAILED,
    PENDING,
    RECHECK_INTERVAL,
    SESSION_TIMEOUT,
    START_DELAY,
    TURN_TIMEOUT,
    Turns,
    format_annotation,
    needs_new_session,
    parse_annotation,
)

TOR = BgpPeer(name="tor", my_asn=64500, peer_asn=65000, address=ip_address("192.0.2.1"), connect_time=1)
SPINE = replace(TOR, name="spine", address=ip_address("192.0.2.2"))
COMES_UP = 0.6
"""Seconds until a renewed session is up."""


class Node:
    def __init__(self, name: str, delay: float) -> None:
        self.name = name
        self.delay = delay
        """Seconds until it sees a change of the BGPPeers."""
        self.turns = Turns(name)
        self.peers: tuple[BgpPeer, ...] = ()
        self.down_until: dict[str, float] = {}
        self.hangs = False


class Cluster:
    def __init__(self, count: int = 4, delays: tuple[float, ...] = ()) -> None:
        self.now = 0.0
        self.nodes = [Node(f"node-{n}", dict(enumerate(delays)).get(n, 0.0)) for n in range(count)]
        self.wanted: list[tuple[float, tuple[BgpPeer, ...]]] = [(0.0, (TOR, SPINE))]
        # Whether the router accepts a session with these settings.
        self.accepts: Callable[[BgpPeer], bool] = lambda _: True
        self.most_down = 0
        """Largest number of nodes that had a session down at the same time."""
        self.run(5)
        self.most_down = 0

    def edit(self, **change: object) -> None:
        """Change the BGPPeer `tor`."""
        (_, (tor, spine)) = self.wanted[-1]
        self.wanted.append((self.now, (replace(tor, **change), spine)))  # type: ignore[arg-type]

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        while self.now < until:
            self.now += RECHECK_INTERVAL
            annotations = {
                node.name: parse_annotation(format_annotation(node.turns.states)) for node in self.nodes
            }
            for node in self.nodes:
                if not node.hangs:
                    self._choose(node, annotations)
            down = sum(self.count_established(node) != 2 for node in self.nodes)
            self.most_down = max(self.most_down, down)

    def _choose(self, node: Node, annotations: dict[str, dict[str, str]]) -> None:
        seen = [peers for at, peers in self.wanted if at + node.delay <= self.now]
        chosen = node.turns.choose_peer_settings(
            seen[-1] if seen else (),
            up={peer.name for peer in node.peers if self._is_up(node, peer)},
            others={name: states for name, states in annotations.items() if name != node.name},
            confirmed=annotations[node.name],
            now=self.now,
        )
        assert node.turns.is_busy == bool(node.turns.states or node.turns.why_held)
        # In this simulation, any change but that of `connect_time` takes the session down.
        before = {peer.name: replace(peer, connect_time=1) for peer in node.peers}
        for peer in chosen:
            if replace(peer, connect_time=1) != before.get(peer.name):
                node.down_until[peer.name] = self.now + COMES_UP
        node.peers = chosen

    def _is_up(self, node: Node, peer: BgpPeer) -> bool:
        return self.accepts(peer) and node.down_until[peer.name] <= self.now

    def count_established(self, node: Node) -> int:
        return sum(self._is_up(node, peer) for peer in node.peers)

    def nodes_with(self, **setting: object) -> list[str]:
        """Return the nodes whose session with `tor` has this setting."""
        ((name, value),) = setting.items()
        return [node.name for node in self.nodes if getattr(node.peers[0], name) == value]


@settings(max_examples=50)
@given(st.lists(st.floats(0, 0.7), min_size=4, max_size=4))
def test_one_session_after_the_other_is_renewed(delays: list[float]) -> None:
    cluster = Cluster(delays=tuple(delays))
    cluster.edit(hold_time=30)
    cluster.run(0.9)  # less than the wait for the others
    assert cluster.nodes_with(hold_time=30) == []
    cluster.run(20)
    assert len(cluster.nodes_with(hold_time=30)) == 4
    assert cluster.most_down == 1
    assert [node.turns.states for node in cluster.nodes] == [{}] * 4


def test_a_change_that_needs_no_new_session_applies_at_once_on_all_nodes() -> None:
    cluster = Cluster()
    cluster.edit(bfd=BfdProfile(name="fast"), password_secret="tor")  # BFD starts; the password is the same
    cluster.run(RECHECK_INTERVAL)
    assert len(cluster.nodes_with(password_secret="tor")) == 4


def test_bfd_begins_in_a_running_session_but_its_end_needs_a_new_one() -> None:
    with_bfd = replace(TOR, bfd=BfdProfile(name="fast"), keepalive_time=7)  # changes without a new session
    assert (needs_new_session(TOR, with_bfd), needs_new_session(with_bfd, TOR)) == (False, True)


def test_a_setting_that_the_router_refuses_costs_one_session() -> None:
    cluster = Cluster()
    cluster.accepts = lambda peer: peer.peer_asn == 65000
    cluster.edit(peer_asn=65001)
    cluster.run(3 * TURN_TIMEOUT)
    assert cluster.nodes_with(peer_asn=65001) == ["node-0"]
    assert cluster.nodes[2].turns.why_held == {
        "tor": "the session of node-0 did not come up with the new ones"
    }
    cluster.edit(connect_time=7)  # needs no new session, so it also applies on the nodes that wait
    cluster.run(RECHECK_INTERVAL)
    assert len(cluster.nodes_with(connect_time=7)) == 4
    assert cluster.nodes_with(peer_asn=65001) == ["node-0"]
    assert cluster.most_down == 1
    # The router gets the new AS number, and ends the old sessions.
    cluster.accepts = lambda peer: peer.peer_asn == 65001 or peer.name == "spine"
    cluster.run(5)
    assert len(cluster.nodes_with(peer_asn=65001)) == 4
    assert [node.turns.states for node in cluster.nodes] == [{}] * 4


def test_all_sessions_are_up_after_a_mistake_is_corrected() -> None:
    cluster = Cluster()
    cluster.accepts = lambda peer: peer.hold_time == 90
    cluster.edit(hold_time=3)
    cluster.run(60)
    assert cluster.nodes[0].turns.states == {"tor": FAILED}
    cluster.edit(hold_time=90)
    cluster.run(5)
    assert len(cluster.nodes_with(hold_time=90)) == 4
    assert [cluster.count_established(node) for node in cluster.nodes] == [2] * 4


def test_a_node_that_hangs_is_passed_over() -> None:
    cluster = Cluster()
    cluster.edit(hold_time=30)
    cluster.run(0.5)  # all have announced the change
    cluster.nodes[0].hangs = cluster.nodes[2].hangs = True
    cluster.run(2 * TURN_TIMEOUT + 10)
    assert cluster.nodes_with(hold_time=30) == ["node-1", "node-3"]
    assert cluster.most_down == 1


def test_a_node_that_was_passed_over_has_its_turn_at_the_next_change() -> None:
    cluster = Cluster(count=2)
    cluster.edit(hold_time=30)
    cluster.run(0.5)  # all have announced the change
    cluster.nodes[0].hangs = True
    cluster.run(TURN_TIMEOUT + 10)
    cluster.nodes[0].hangs = False
    cluster.run(10)
    cluster.edit(hold_time=60)
    cluster.run(10)
    assert (len(cluster.nodes_with(hold_time=60)), cluster.most_down) == (2, 1)


BOTH = {"tor", "spine"}
RENEWED = (replace(TOR, hold_time=30), replace(SPINE, hold_time=30))


def choose(turns, peers, now, up=BOTH, **changed):
    """Return the settings to use.  By default, no other node renews, and the API shows this one's entries."""
    inputs = {"others": {}, "confirmed": turns.states} | changed
    return turns.choose_peer_settings(peers, up=up, now=now, **inputs)


@pytest.mark.parametrize(
    ("together", "inputs", "seconds"),
    [
        pytest.param(False, {"confirmed": {}}, ANNOTATION_TIMEOUT, id="its annotation does not appear"),
        pytest.param(False, {"others": {"c": {"tor": PENDING}}}, START_DELAY, id="c comes later"),
        pytest.param(False, {"others": {"c": {"tor": CHANGING}}}, START_DELAY + TURN_TIMEOUT, id="c began"),
        pytest.param(False, {"others": {"a": {"spine": FAILED}}}, START_DELAY, id="another peer failed"),
        pytest.param(True, {"others": {"a": {"spine": FAILED}}}, None, id="together with a failed peer"),
        pytest.param(False, {"up": {"spine"}}, 0, id="it is down"),
        pytest.param(True, {"up": {"spine"}}, START_DELAY, id="together with a session that is up"),
        pytest.param(True, {"up": set()}, 0, id="all are down"),
    ],
)
def test_how_long_node_b_keeps_the_old_settings_of_tor(together, inputs, seconds):
    turns = Turns("b", together=together)
    choose(turns, (TOR, SPINE), 0)
    # `others`: the other nodes' entries.  `up`: b's sessions that are up.  `seconds` None: b never renews.
    renewed = (now for now in range(60) if choose(turns, RENEWED, now, **inputs)[0] != TOR)
    assert next(renewed, None) == seconds


@pytest.mark.parametrize(("seconds", "state"), [(0, CHANGING), (SESSION_TIMEOUT + 1, FAILED)])
def test_a_deleted_peer_holds_up_no_other_node(seconds, state):
    turns = Turns("b")
    for peers, now in (((TOR, SPINE), 0), (RENEWED, 0), (RENEWED, START_DELAY)):
        choose(turns, peers, now)
    choose(turns, RENEWED, START_DELAY + seconds, up=())
    assert turns.states == dict.fromkeys(BOTH, state)
    choose(turns, (), START_DELAY + seconds, up=())
    assert turns.states == {}


def test_a_node_whose_own_turn_outlasts_the_timeout_still_renews_its_next_session():
    cluster = Cluster(count=1)
    (node,) = cluster.nodes
    node.turns = Turns(node.name, settle=2 * TURN_TIMEOUT)
    cluster.run(1)
    cluster.wanted.append((cluster.now, (RENEWED[0], SPINE)))
    cluster.run(5)
    cluster.wanted.append((cluster.now, RENEWED))
    cluster.run(1.5 * TURN_TIMEOUT)
    assert node.peers == (RENEWED[0], SPINE)
    cluster.run(TURN_TIMEOUT)
    assert node.peers == RENEWED


def test_a_new_session_must_stay_up_for_the_settle_time():
    turns = Turns("b", settle=3)  # both sessions are renewed at 1 s, and are up from 2 s on
    for peers, now in (((TOR, SPINE), 0), (RENEWED, 0), (RENEWED, 1), (RENEWED, 2)):
        choose(turns, peers, now)
    choose(turns, RENEWED, 3, up={"spine"})  # `tor` goes down, so at 5 s only `spine` has been up for 3 s
    choose(turns, RENEWED, 5)
    assert turns.states == {"tor": CHANGING}


def test_unknown_parts_of_the_annotation_are_ignored() -> None:
    assert parse_annotation("tor=pending x spine=later =  web=failed") == {"tor": "pending", "web": "failed"}
    assert format_annotation({}) == ""
