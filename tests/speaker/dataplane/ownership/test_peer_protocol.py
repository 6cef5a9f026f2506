"""Tests the gossip messages about who responds for a VIP.  The test plays the peers of speaker a.

`joined_speaker(me, *candidates)` returns an `Ownership` with one VIP.  A `Record` is (version, owner,
responder).  Speakers of the `OLDER_RELEASE` keep no records, and confirm a handover by an `OwnershipReply`.
An `OwnershipQuery` (number, sender, VIPs) asks for which of the VIPs the receiver responds.  `set_reachable`
sets the peers, and `apply_state` the candidates, of which the first should own the VIP.  `bytes(4)` is an
unknown VIP.
"""

from __future__ import annotations

import random

import pytest

from crier.net.packets import ip_to_bytes
from memberlist import UserMessage
from speaker.dataplane.ownership.context import RETURN_DELAY
from speaker.dataplane.ownership.effects import CheckVipReplies, RepeatGratuitous, SendGossip
from speaker.dataplane.ownership.messages import (
    OwnershipQuery,
    OwnershipReply,
    Records,
    VipRepliesMissing,
    decode,
    encode,
)
from speaker.dataplane.ownership.peer_protocol import REPLY_TIMEOUT, PeerProtocol
from speaker.dataplane.ownership.record import VERSION_LIMIT_BASE, Record, group_records
from speaker.dataplane.peers.view import Peers
from tests.speaker.ownership_helpers import (
    OLDER_RELEASE,
    VIP,
    apply_state,
    desired_state,
    joined_speaker,
    set_reachable,
)

PACKED = ip_to_bytes(VIP)


class Speaker:
    def __init__(self, ownership):
        self.ownership = ownership
        self.peer_protocol = PeerProtocol(
            ownership, Peers(ownership.me, lambda _: None, 0.0), random.Random(1)
        )
        self.peer_protocol.vip_text_by_bytes = {PACKED: VIP}

    def receive(self, message, now=1.0, unix_time=0.0):
        return self.peer_protocol.handle(UserMessage(encode(message)), now, unix_time)

    def messages_for(self, effects, now=1.0):
        return [
            decode(each.payload)
            for each in self.peer_protocol.route_effects(effects, now)
            if isinstance(each, SendGossip)
        ]


def handing_over():
    """Return a speaker that waits for the confirmation of b, and its query."""
    ownership = joined_speaker("a", "a", "b", abilities=OLDER_RELEASE)
    set_reachable(ownership, {"b"}, 0.0, speakers={"b": OLDER_RELEASE})
    a = Speaker(ownership)
    (query,) = a.messages_for(apply_state(ownership, desired_state("b", "a"), 1.0))
    assert (query.sender, query.addresses) == ("a", (PACKED,))
    return a, query


def test_a_speaker_replies_for_which_vips_it_responds():
    a = Speaker(joined_speaker("a"))
    assert a.messages_for(a.receive(OwnershipQuery(7, "b", (PACKED, bytes(4)), wants_to_start=True))) == [
        OwnershipReply(7, (PACKED,))
    ]


def test_a_speaker_that_starts_gives_no_reply():
    """The query arrives at 0.1, just after the speaker has joined at 0."""
    a = Speaker(joined_speaker("a", now=1.0))
    assert a.receive(OwnershipQuery(7, "b", (PACKED,), wants_to_start=True), 0.1) == []


def test_a_confirmation_ends_the_handover():
    a, query = handing_over()
    a.receive(OwnershipReply(query.number, (PACKED,)), 1.1)
    assert not a.ownership.is_responding


@pytest.mark.parametrize("fault", ["late", "not asked", "repeated", "other VIP"])
def test_only_the_first_reply_to_a_recent_query_counts(fault):
    a, query = handing_over()
    if fault == "repeated":
        a.receive(OwnershipReply(query.number, ()), 1.1)
    number = query.number + 1 if fault == "not asked" else query.number
    address = bytes(4) if fault == "other VIP" else PACKED
    a.receive(OwnershipReply(number, (address,)), 1.0 + REPLY_TIMEOUT if fault == "late" else 1.2)
    assert a.ownership.is_responding


def test_a_report_of_missing_replies_causes_a_check():
    a = Speaker(joined_speaker("a"))
    assert a.receive(VipRepliesMissing("b", PACKED)) == [CheckVipReplies(VIP, "b")]
    assert a.receive(VipRepliesMissing("b", bytes(4))) == []


def test_each_version_that_is_accepted_can_be_exceeded_a_moment_later():
    """The highest valid version is `VERSION_LIMIT_BASE` plus the Unix time in milliseconds."""
    a = Speaker(joined_speaker("a", "b", "c", "a", others="bc"))

    def receive_record(version, name, unix_time):
        a.receive(Records(name, group_records({PACKED: Record(version, name, name)})), unix_time=unix_time)
        return a.ownership.record(VIP).node

    assert receive_record(2**62 - 1, "c", 1.0) == ""
    assert receive_record(VERSION_LIMIT_BASE + 1000, "c", 1.0) == "c"
    assert receive_record(VERSION_LIMIT_BASE + 1001, "b", 1.01) == "b"


@pytest.mark.parametrize(
    # What b sends after its return: nothing; a's record, to show that it has yielded; or its own
    # older record.
    ("received", "announces"),
    [(None, False), (Record(1, "a", "a"), True), (Record(0, "b", "b"), True)],
)
def test_a_vip_is_announced_again_only_if_a_returning_speaker_has_responded_for_it(received, announces):
    a = Speaker(joined_speaker("a", "a", "b"))
    a.ownership.tick(1.0), a.ownership.tick(2.0)
    set_reachable(a.ownership, {"b"}, 5.0)
    if received is not None:
        a.receive(Records("b", group_records({PACKED: received})), 5.0)
    assert (RepeatGratuitous(VIP, None) in a.ownership.tick(5.0 + RETURN_DELAY)) is announces
