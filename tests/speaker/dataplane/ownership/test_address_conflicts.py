"""Tests how the owner of a VIP defends it when another sender announces it by ARP.

`joined_speaker(me, *candidates, others=...)` returns the `Ownership` of a speaker with one VIP, which goes to
the first running candidate; with `tiers=(2,)` it does not move back.  `others` are the peers that gossip
reaches at first, and `set_reachable` changes them.  Its `speakers` maps Crier's peers to their protocol
features (`CRIER`); any other peer runs MetalLB.  A *record* is the gossip that names a VIP's owner:
`receive_record_from` delivers a peer's claim, and the effect `SendRecord` sends the record to a peer.  Calls
take the time, and return effects; `actions` leaves out events, gossip and the gratuitous ARP of a takeover.

`RepeatGratuitous(VIP, Series.ONCE)` is one defence.  It waits for `DEFEND_DELAY`,
0.2 s, because gossip may yet name the sender as the new owner.  The `SENDERS` of ARP frames, all with `MAC`,
are `OTHER_HOST`, `SPEAKER_B` and `UNKNOWN_SENDER`.  `claimed_by` names a host that is no speaker.
"""

from __future__ import annotations

import itertools

import pytest

from speaker.dataplane.l2.gratuitous import DEFEND_INTERVAL, Series
from speaker.dataplane.ownership.conflicts import DEFEND_DELAY
from speaker.dataplane.ownership.context import RETURN_DELAY
from speaker.dataplane.ownership.effects import RepeatGratuitous, SendRecord
from speaker.dataplane.peers.sender import Sender
from speaker.settings import ConflictPolicy
from tests.speaker.ownership_helpers import (
    CRIER,
    MAC,
    OTHER_HOST,
    SENDERS,
    SPEAKER_B,
    UNKNOWN_SENDER,
    VIP,
    actions,
    events,
    joined_speaker,
    receive_record_from,
    set_reachable,
)


@pytest.mark.parametrize("sender", SENDERS)
@pytest.mark.variants
def test_the_owner_defends_its_vip_once_every_ten_seconds_without_end(sender: Sender) -> None:
    """RFC 5227 section 2.4, rule c: DEFEND_INTERVAL is 10 seconds."""
    ownership = joined_speaker("a", others=["b"])  # without candidates, a is the only one
    defences = []
    for step in range(36_000):  # a conflicting announcement every 0.1 s for an hour
        now = 100.0 + step / 10
        ownership.handle_frame(VIP, sender, now)
        if actions(ownership.tick(now)):
            defences.append(now)
    assert defences[0] == pytest.approx(100.0 + DEFEND_DELAY, abs=0.11)
    gaps = [later - earlier for earlier, later in itertools.pairwise(defences)]
    assert min(gaps) >= DEFEND_INTERVAL - 1e-6
    assert max(gaps) <= DEFEND_INTERVAL + 0.21  # plus the delay


@pytest.mark.parametrize(
    ("policy", "reaction"),
    [
        (ConflictPolicy.DEFEND, [RepeatGratuitous(VIP, Series.ONCE)]),
        # A speaker yields only during its ARP probes, before it uses a new address.  This VIP is in use.
        (ConflictPolicy.YIELD, [RepeatGratuitous(VIP, Series.ONCE)]),
        (ConflictPolicy.REPORT, []),
    ],
)
def test_another_host_is_reported_and_the_policy_decides_about_the_defence(policy, reaction):
    ownership = joined_speaker("a", policy=policy)
    assert ownership.handle_frame(VIP, OTHER_HOST, 10.0) == []
    effects = ownership.tick(10.0 + DEFEND_DELAY)
    assert actions(effects) == reaction
    assert events(effects) == [("conflict", MAC)]
    vip = ownership.vip_state(VIP)
    assert (vip.claimed_by, vip.claimed_at) == (MAC, 10.0)


@pytest.mark.parametrize("policy", list(ConflictPolicy))
@pytest.mark.parametrize(("sender", "event"), [(SPEAKER_B, "contradicted"), (UNKNOWN_SENDER, "conflict")])
def test_the_vip_is_always_defended_against_a_sender_that_may_be_a_speaker(policy, sender, event):
    ownership = joined_speaker("a", others=["b"], policy=policy)
    ownership.handle_frame(VIP, sender, 10.0)
    effects = ownership.tick(10.0 + DEFEND_DELAY)
    assert (actions(effects), events(effects)) == ([RepeatGratuitous(VIP, Series.ONCE)], [(event, MAC)])
    vip = ownership.vip_state(VIP)
    assert vip.claimed_by == ""


def test_a_vip_of_another_owner_is_not_defended() -> None:
    ownership = joined_speaker("a", "b", "a", others=["b"])
    receive_record_from(ownership, "b", 0.0)
    assert ownership.handle_frame(VIP, SPEAKER_B, 1.0) == []
    assert ownership.handle_frame("198.51.100.1", SPEAKER_B, 1.0) == []
    assert ownership.next_deadline() == float("inf")


def test_gossip_that_arrives_just_after_the_announcement_prevents_the_defence() -> None:
    ownership = joined_speaker("a", "b", "a")
    ownership.handle_frame(VIP, SPEAKER_B, 10.0)
    set_reachable(ownership, {"b"}, 10.001)
    receive_record_from(ownership, "b", 10.002)
    for now in (10.2, 10.4, 11.0):
        assert actions(ownership.tick(now)) == []
    assert ownership.next_deadline() == float("inf")


@pytest.mark.parametrize("b_is", ["the former owner", "a speaker of MetalLB"])
def test_the_owner_announces_again_when_a_competitor_returns(b_is: str) -> None:
    if b_is == "the former owner":
        ownership, speakers = joined_speaker("a", "a", "b", others="b", tiers=(2,)), {"b": CRIER}
        receive_record_from(ownership, "b", 0.0)
        set_reachable(ownership, set(), 0.5)
    else:
        ownership, speakers = joined_speaker("a", "a", "b", tiers=(2,)), {}
    # A new owner repeats its record twice.  Let both timers expire, so that no other deadline remains.
    ownership.tick(1.0)
    ownership.tick(2.0)
    assert actions(set_reachable(ownership, {"b"}, 5.0, speakers=speakers)) == []
    # b may have owned the VIP during the partition.  After `RETURN_DELAY`, 0.2 s, a wins b's clients back.
    assert ownership.next_deadline() == 5.0 + RETURN_DELAY
    assert ownership.tick(5.0 + RETURN_DELAY) == [RepeatGratuitous(VIP, Series.MOVE)]
    # A peer that cannot have owned the VIP only gets the record.
    assert set_reachable(ownership, {"b", "no candidate"}, 6.0) == [SendRecord(VIP, "no candidate")]
    assert ownership.next_deadline() == float("inf")
