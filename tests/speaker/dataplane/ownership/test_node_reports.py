"""Tests what speakers tell each other about whole nodes: which ones are away, and which keep failing.

`Speaker(names)` is speaker a, without VIPs, whose gossip shows these running peers.  A peer's `Records` name
the nodes that *flap*, or keep failing, each with the seconds until its hold-down ends.  A node is *away* if
it replies to pings while its speaker is down.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.election.ranking import Doubt, Reason
from memberlist import UserMessage
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.effects import StartResponding
from speaker.dataplane.ownership.election import WITNESSES
from speaker.dataplane.ownership.messages import Records, decode, encode
from speaker.dataplane.ownership.peer_protocol import PeerProtocol
from speaker.dataplane.peers.metadata import AwayNode
from tests.speaker.dataplane.ownership.one_speaker import start_with_peers
from tests.speaker.dataplane.ownership.views import MANY
from tests.speaker.ownership_helpers import VIP


class Speaker:
    def __init__(self, names):
        _, self.peers = start_with_peers(*names)
        self.ownership = Ownership("a", has_gossip=True)
        self.ownership.update_members(self.peers.view, 0.0)
        self.protocol = PeerProtocol(self.ownership, self.peers)

    def hear_of_flapping(self, **seconds):
        self.protocol.handle(UserMessage(encode(Records("b", (), flapping=seconds))), 1.0, 0.0)


def test_a_speaker_believes_at_once_that_it_flaps():
    a = Speaker("bc")
    a.hear_of_flapping(a=60)
    assert a.ownership.peers.doubts == (Doubt("a", Reason.FLAPPING, 61.0),)


def test_no_new_view_is_built_while_no_member_changes():
    a = Speaker("bc")
    view = a.peers.view
    assert a.protocol.apply_member_changes(1.0) == []
    assert a.peers.view is view  # with 1,000 members, a view for each event would take too long


LATER_NAMES = [f"n{number}" for number in range(WITNESSES)]
RETURNS = {
    # the peers that ran before, those that run now, the rest of c's hold-down, does a tell c?
    "it has returned": ("b", "bc", 60, True),
    "it ran before": ("bc", "bc", 60, False),
    "it is still down": ("b", "b", 60, False),
    "its hold-down is over": ("b", "bc", 0, False),
    "ten other speakers tell it": (LATER_NAMES, ["c", *LATER_NAMES], 60, False),
}


@pytest.mark.parametrize(("before", "running", "seconds", "tells"), RETURNS.values(), ids=RETURNS)
def test_a_flapping_node_is_told_so_when_it_returns(before, running, seconds, tells):
    a = Speaker(running)
    a.hear_of_flapping(c=seconds)
    a.peers.view = replace(a.peers.view, flapping=frozenset("c"))
    sent = a.protocol.tell_flapping_nodes(Speaker(before).peers.view, 1.0)
    expected = [(["c"], Records("a", (), flapping={"c": seconds}))] if tells else []
    assert [(each.speakers, decode(each.payload)) for each in sent] == expected


def test_in_a_large_cluster_a_stand_in_pings_its_node_more_often_than_the_other_speakers():
    def count_pings(effects):
        a, pings = Speaker(MANY), 0
        report = Records("n0", (), (AwayNode("d", address=bytes(4), mac=bytes(6)),))
        a.protocol.handle(UserMessage(encode(report)), 1.0, 0.0)
        assert list(a.protocol.route_effects(effects, 1.0)) == effects
        while (now := a.peers.away_nodes.next_deadline()) < 5.0:
            for target in a.peers.away_nodes.tick(now).get("d", ()):
                a.peers.away_nodes.handle_reply(target, "eth0")
                pings += 1
        return pings

    assert count_pings([StartResponding(VIP, None, stand_in_for="d")]) > count_pings([])
