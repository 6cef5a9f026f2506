"""Tests each row of the state table by which a speaker decides whether it responds to ARP for a VIP.

Each row names the failure that it `prevents`, and so does its test.  The VIP's *record* is a versioned value
in gossip.  It names the owner, which gets the packets, and the responder to ARP: see `recorded`, and
`receive_record(owner, responder, sender)`, which delivers a newer one.  `record_receivers`: who is sent it.

A `Node` is one of the speakers a to d, which all run at first; strings have a letter for each.  Its methods
return effects.  `events` lists (name, MAC address) of the reported events; `actions` omits these, records and
`AnnounceTakeover` (gratuitous ARP).  `set_reachable` names the running speakers (`away`: only the speaker is
down), and `set_candidates` the nodes that may own the VIP, in order; a new first one gets a handover.  After
a failure, each candidate has a turn of `TURN_TIMEOUT`.  None means all interfaces, peers or rounds.

`settled_speaker(me, candidates="abcd")` knows that a owns the VIP.  `handing_over()` is a after
`handover_to("b")`, which asks b to respond.  `stand_in()` is b while it does proxy ARP for a (`STANDS_IN`),
and c is down.  `STARTS` begins a speaker's ARP replies, and `STOPS` ends its replies or its ARP probes.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.ownership.all_vips import RECORD_SYNC_TIME
from speaker.dataplane.ownership.conflicts import PROBES, RETRY_INTERVAL
from speaker.dataplane.ownership.decision import TURN_TIMEOUT
from speaker.dataplane.ownership.effects import (
    AnnounceTakeover,
    RepeatGratuitous,
    SendProbe,
    StartResponding,
)
from speaker.dataplane.ownership.machine import ROWS, TABLE, Row
from speaker.settings import ConflictPolicy
from tests.speaker.dataplane.ownership.one_speaker import (
    STANDS_IN,
    STARTS,
    STOPS,
    Node,
    handing_over,
    handover_to,
    settled_speaker,
    stand_in,
)
from tests.speaker.ownership_helpers import OTHER_HOST, VIP, actions, events, record_receivers

TEST_OF_FAILURE: dict[str, Callable[[], None]] = {}
PROBE = SendProbe(VIP, None)
PROBE_TIME = 0.6  # for all `PROBES` ARP probes of a new address; a `Node` without `probe_time` sends none
ETH1 = frozenset({"eth1"})


def prevents(failure: str):
    return lambda test: TEST_OF_FAILURE.setdefault(failure, test)


@pytest.mark.parametrize("row", TABLE, ids=lambda row: row.prevents)
def test_each_row_has_a_test_that_fails_if_the_row_does_nothing(row: Row, monkeypatch) -> None:
    # Remove the row's actions.  If it has none, let it enter its phase anew, which restarts the timers.
    broken = row._replace(actions=()) if row.actions else row._replace(next_phase=row.phases[0])
    for key in [key for key, each in ROWS.items() if each is row]:
        monkeypatch.setitem(ROWS, key, broken)
    with pytest.raises(AssertionError):
        TEST_OF_FAILURE[row.prevents]()


def probing() -> Node:
    node = Node("a", probe_time=PROBE_TIME, policy=ConflictPolicy.YIELD)  # another host keeps its address
    assert actions(node.set_candidates("abcd")) == [PROBE]
    return node


# ---------------------------------------------------------------------------- this speaker does not respond


@prevents("Split brain, or all speakers wait for a peer that never starts.")
def test_a_speaker_follows_a_record_or_waits_for_its_turn() -> None:
    node = probing()
    assert actions(node.receive_record("b", "b") + node.wait(5)) == [STOPS]
    third = settled_speaker("c")
    assert actions(third.set_reachable("bcd")) == []  # it is b's turn first
    assert STARTS in third.wait(TURN_TIMEOUT)


@prevents("All peers follow a speaker that runs, but does not respond.")
def test_a_speaker_that_is_no_candidate_releases_a_record_that_names_it() -> None:
    node = settled_speaker("d", "abc")
    assert None in record_receivers(node.receive_record("d", "d"))
    assert node.recorded == ("", "")  # no owner


@prevents("The VIP leaves a node whose speaker runs.")
def test_a_former_stand_in_corrects_the_record_if_the_owners_speaker_runs() -> None:
    node = settled_speaker("b")
    assert actions(node.receive_record("a", "b")) == []  # says that b still responds for a
    assert node.recorded == ("a", "a")


@prevents("A node that returns takes its VIPs back.")
def test_a_new_speaker_responds_only_if_no_record_arrives() -> None:
    for record_comes in (True, False):
        node = Node("a", joined=False)  # it has not met a peer yet
        assert actions(node.set_candidates("abcd") + node.ownership.handle_first_contact(node.now)) == []
        if record_comes:
            node.receive_record("b", "b")
        assert actions(node.wait(RECORD_SYNC_TIME)) == ([] if record_comes else [STARTS])


# ------------------------------------------------------------------------------------- the address is new


@prevents("A new Service takes the address of another host unnoticed.")
def test_a_probe_finds_another_host() -> None:
    assert events(probing().receive_arp(OTHER_HOST)) == [("conflict", OTHER_HOST.mac)]


@prevents("Each change of the members starts the probes again.")
def test_the_probes_go_on_after_other_changes() -> None:
    node = probing()
    effects = (
        node.set_reachable("abc") + node.set_candidates("abcd", interfaces=("eth1",)) + node.wait(PROBE_TIME)
    )
    assert actions(effects) == [SendProbe(VIP, ETH1)] * (PROBES - 1) + [StartResponding(VIP, ETH1)]


@prevents("The other host loses its address, or the Service never gets it.")
def test_an_address_is_left_to_another_host_and_probed_again() -> None:
    node = probing()
    assert actions(node.receive_arp(OTHER_HOST) + node.wait(RETRY_INTERVAL - 1)) == [STOPS]
    assert actions(node.wait(1 + PROBE_TIME)) == [PROBE] * PROBES + [STARTS]


@prevents("Each change of the members delays the next probes.")
def test_other_changes_do_not_delay_the_next_probes() -> None:
    node = probing()
    node.receive_arp(OTHER_HOST)
    node.wait(RETRY_INTERVAL - 1)
    effects = node.set_reachable("abc") + node.set_candidates("abcd", interfaces=("eth1",)) + node.wait(1)
    assert actions(effects) == [SendProbe(VIP, ETH1)]


# ------------------------------------------------------------------------------------ it begins to respond


@prevents("No node gets the packets.")
def test_a_takeover_responds_and_sends_gratuitous_arp() -> None:
    for node in (settled_speaker("b"), stand_in()):
        effects = node.set_reachable("bd")
        assert actions(effects) == [STARTS]
        assert events(effects) == [("took_over", "")]
        assert node.recorded == ("b", "b")
        assert effects[:2] == [STARTS, AnnounceTakeover(VIP)]
        # It reads its counter of received frames at once, because it may be the node that is cut off.
        assert node.ownership.frame_count_due_at == node.now, "it must find out whether the LAN reaches it"


@prevents("The restart of a speaker moves a VIP, or leaves it without ARP replies.")
def test_a_stand_in_responds_without_gratuitous_arp() -> None:
    node = settled_speaker("b")
    effects = node.set_reachable("bcd", away="a")
    assert actions(effects) == [STANDS_IN]
    assert events(effects) == [("stands_in", "")]
    assert node.recorded == ("a", "b")
    assert AnnounceTakeover(VIP) not in effects, "the clients must stay with node a"


@prevents("A successor that is no longer wanted starts later, or keeps the clients.")
def test_a_cancelled_handover_writes_a_higher_record() -> None:
    node = handing_over()
    offered, effects = node.record, node.set_candidates("abcd")
    assert (actions(effects), events(effects)) == ([STARTS], [("took_over", "")])
    assert effects[:2] == [STARTS, AnnounceTakeover(VIP)]
    assert node.record > offered
    assert actions(node.wait(5)) == []


# --------------------------------------------------------------------------------------------- it goes on


@prevents("A node that was alone keeps the VIPs of its peers.")
def test_an_owner_keeps_its_vip_against_a_node_that_was_alone() -> None:
    lonely, owner = settled_speaker("b"), settled_speaker("a")
    lonely.set_reachable("bc")
    lonely.set_reachable("b")  # b has taken over, and now marks its record as written alone
    owner.ownership.handle_records([(VIP, lonely.record)], owner.now, "b")
    assert owner.recorded == ("a", "a")
    assert actions(owner.set_candidates("abcd", interfaces=("eth1",))) == [StartResponding(VIP, ETH1)]


@prevents("A new interface gets no ARP replies.")
def test_a_stand_in_follows_a_change_of_the_interfaces() -> None:
    node = stand_in()
    for names in (("eth0",), ("eth0", "eth1")):
        assert actions(node.set_candidates("abcd", interfaces=names)) == [
            StartResponding(VIP, frozenset(names), "a")  # with a's MAC address
        ]


@prevents("This speaker yields to a rival that has failed.")
def test_an_owner_does_not_yield_to_a_failed_speaker() -> None:
    node = settled_speaker("a")
    node.set_reachable("acd")
    assert STOPS not in node.receive_record("b", "b") + node.wait(TURN_TIMEOUT)
    assert node.recorded == ("a", "a")


@prevents("The VIP ends on the side of a partition that had no clients.")
def test_the_owner_on_the_larger_side_of_a_partition_keeps_the_vip() -> None:
    node = settled_speaker("a")
    node.set_reachable("acd")  # b is cut off, and takes the VIP on its side
    node.wait(5)
    node.set_reachable("abcd")
    assert actions(node.receive_record("b", "b", "b")) == [RepeatGratuitous(VIP, Series.MOVE)]
    assert node.recorded == ("a", "a")


# ----------------------------------------------------------------------------------------------- it stops


@prevents("A move leaves a gap.")
def test_a_speaker_responds_until_its_successor_does() -> None:
    owner, standing_in = settled_speaker("a"), stand_in()
    assert actions(owner.set_candidates("bacd")) == handover_to("b")
    assert actions(standing_in.set_reachable("abd")) == handover_to("a")  # a's speaker is back
    assert STOPS not in owner.wait(60) + standing_in.wait(60)


@prevents("This speaker waits for a successor that has failed.")
def test_the_next_successor_is_asked_if_the_first_fails() -> None:
    node = settled_speaker("a")
    node.set_candidates("bcd")
    assert actions(node.set_reachable("acd")) == handover_to("c")


@prevents("Split brain after a handover.")
def test_the_record_of_the_successor_ends_a_handover() -> None:
    node = handing_over()
    effects = node.receive_record("b", "b", "b") + node.wait(5)
    assert (actions(effects), events(effects)) == ([STOPS], [("handed_over", "")])


@prevents("Split brain after a partition, or hosts keep the loser's MAC address.")
def test_the_owner_on_the_smaller_side_of_a_partition_stops() -> None:
    node = settled_speaker("a")
    node.set_reachable("a")
    effects = node.receive_record("b", "b", "b")  # the partition ends, but b still counts as unreachable
    assert (actions(effects), events(effects)) == ([STOPS], [("handed_over", "")])
    assert None in record_receivers(effects), "the winner announces the VIP again when it gets its own record"
    assert STARTS in node.wait(TURN_TIMEOUT), "gossip has not confirmed that the winner is back"


@prevents("All peers follow a speaker that cannot respond.")
def test_a_speaker_without_an_interface_stops_and_releases_the_vip() -> None:
    for node, away_owner in ((settled_speaker("a"), ""), (handing_over(), ""), (stand_in(), "a")):
        # `unable`: this node has no interface on the VIP's network, which has the ID 0.
        effects = node.set_reachable("bd", away=away_owner, unable={node.ownership.me: {0}})
        assert actions(effects) == [STOPS]
        assert events(effects) == [("withdrew", "")]
        assert node.recorded == (away_owner, "")  # no responder; only a stand-in leaves an owner in it
