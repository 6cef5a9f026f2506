"""Shows when node a takes a VIP from an owner that has missed its source ports.

`Speaker.step(held, down, now)` gives a its blocks and the nodes without a speaker, and returns the stale
owner.  b owns `VIP`.  The gossip member of a node that is `down` has the fields `as_member`.
"""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from crier.election.candidates import ServiceOptions
from speaker.controlplane.l2.plan import plan
from speaker.features.egress.stale_owners import DETECTION_TIME, StaleNodes, list_verdicts
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import Hello, Members, MemberStatus, VipStatus, VipStatuses
from speaker.ipc.verdicts import VerdictKind
from tests.speaker.controlplane import builders
from tests.speaker.features.egress.builders import VIP, VIPS

STOPPED = {"away": True, "stopping": True}


def make_dataplane(down="", as_member=STOPPED, without_program=""):
    def member(name):
        fields = {
            "address": "192.0.2.1",
            "port": 7946,
            "state": "alive",
            "keeps": name not in without_program,
        }
        return MemberStatus(name, reachable=name not in down, **fields | (as_member if name in down else {}))

    vips = VipStatuses(1, (VipStatus(str(VIP), "b", False, (), False, 0, 0, 0),))
    return DataPlaneState(Hello(1, "a", 0, True, 1), Members(tuple(map(member, "abc")), joined=True), vips)


class Speaker:
    def __init__(self, as_member=STOPPED):
        self._stale, self._as_member = StaleNodes(), as_member

    def step(self, held, down, now):
        self._stale.update({VIP: held} if held else {}, set(down), now)
        return self._stale.find_owners(make_dataplane(down, self._as_member)).get(VIP)


def test_an_owner_is_stale_from_a_claim_until_its_speaker_is_back():
    speaker = Speaker()
    assert speaker.step(0, "", 0) is speaker.step(0, "b", 10) is None
    assert speaker.step(0b1, "b", 20) == speaker.step(0b1, "b", 100) == "b"
    assert speaker.step(0b1, "", 110) is speaker.step(0b1, "b", 120) is None


@pytest.mark.parametrize("without_program", ["", "b"])
def test_a_vip_may_move_to_a_node_whose_speaker_has_just_returned(without_program):
    stale = StaleNodes()
    stale.update({VIP: 0b1}, {"b"}, 0)  # b counts as restarting until it has had time to read the Leases
    assert stale.find_owners(make_dataplane(without_program=without_program)) == {}


@pytest.mark.parametrize(("delay", "stale"), [(DETECTION_TIME - 0.1, "b"), (DETECTION_TIME, None)])
def test_an_owner_that_stops_just_after_a_claim_may_have_missed_it(delay, stale):
    speaker = Speaker()
    assert speaker.step(0b1, "", 0) is speaker.step(0b11, "", 10) is None
    assert speaker.step(0b11, "b", 10 + delay) == stale


def test_a_new_speaker_does_not_trust_that_an_absent_owner_knows_its_blocks():
    assert Speaker().step(0b11, "b", 0) == "b"


def test_a_rolling_update_and_the_release_of_blocks_move_nothing():
    speaker = Speaker()
    assert speaker.step(0b11, "c", 0) is speaker.step(0b11, "b", 0.1) is speaker.step(0b1, "b", 0.2) is None


@pytest.mark.parametrize(
    ("as_member", "stale"),
    [
        ({"away": True, "crashed": True}, "b"),
        ({"away": True, "state": "left"}, "b"),
        ({"away": True, "address": ""}, "b"),
        ({"away": True, "state": "dead"}, None),
        ({"stopping": True}, None),
    ],
    ids=["crashed", "left", "ended before this speaker began", "gossip is blocked", "the node has failed"],
)
def test_only_a_speaker_that_is_known_to_be_down_makes_its_node_stale(as_member, stale):
    assert Speaker(as_member).step(0b1, "b", 0) == stale


@pytest.mark.parametrize(
    ("pods", "without_program", "successor"),
    [("abc", "a", "c"), ("abc", "c", "a"), ("bc", "c", ""), ("b", "", "")],
)
def test_all_vips_of_a_service_go_to_a_candidate_that_forwards_replies(pods, without_program, successor):
    view = builders.view(
        [builders.service("web", *VIPS, local=True)],
        [builders.slice_of("web", *map(builders.endpoint, pods))],
        builders.nodes(*"abc"),
        builders.configuration(builders.ad_object()),
    )
    dataplane = make_dataplane("b", without_program=without_program)
    verdicts = list_verdicts([*map(ip_address, VIPS)], "b", plan(view, "a", ServiceOptions()), dataplane)
    expected = [(vip, "b", VerdictKind.MUST_LEAVE, successor) for vip in VIPS if successor]
    assert [(each.address, each.node, each.kind, each.successor) for each in verdicts] == expected
