"""Tests a VIP that only one node may own, such as in a cluster of one node.

A `Node` is one of the speakers a to d; strings have a letter for each node.  With `joined=False`, it has not
reached a peer yet.  `trust_candidates` says that the candidates come from the API, so gossip cannot add any.
`receive_record(owner, responder)` delivers a newer record.
"""

from __future__ import annotations

import pytest

from speaker.dataplane.l2.gratuitous import Series
from speaker.dataplane.ownership.effects import AnnounceTakeover
from tests.speaker.dataplane.ownership.one_speaker import STARTS, STOPS, Node, settled_speaker, vip_entry
from tests.speaker.ownership_helpers import VIP, actions

AT_START = {
    # the candidates of each Service with the VIP, do they come from the API?, does a respond?
    "the only candidate": (["a"], True, True),
    "gossip may bring further candidates": (["a"], False, False),
    "one of two candidates": (["ab"], True, False),
    "another Service with the address has other candidates": (["a", "b"], True, False),
}


@pytest.mark.parametrize(("services", "is_trusted", "responds"), AT_START.values(), ids=AT_START)
def test_a_starting_speaker_waits_for_peers_only_if_one_could_have_the_vip(services, is_trusted, responds):
    node = Node("a", joined=False)
    node.set_reachable("a")
    if is_trusted:
        node.ownership.trust_candidates()
    effects = node.ownership.apply_changes({VIP: tuple(map(vip_entry, services))}, node.now)
    assert actions(effects) == ([STARTS] if responds else [])
    assert (AnnounceTakeover(VIP, Series.REMINDER) in effects) is responds, "the VIP has not moved"


RIVALS = {
    # the candidates, is a's speaker stopping?, the rival's record, does a go on?
    "a stand-in": ("a", False, ("a", "b"), True),
    "a stand-in of one of two candidates": ("ab", False, ("a", "b"), False),
    "a stand-in for the speaker's restart": ("a", True, ("a", "b"), False),
    "an owner, which may know newer candidates": ("a", False, ("b", "b"), False),
}


@pytest.mark.parametrize(("candidates", "stops", "record", "goes_on"), RIVALS.values(), ids=RIVALS)
def test_the_only_candidate_outbids_a_stand_in_that_it_does_not_need(candidates, stops, record, goes_on):
    node = settled_speaker("a", candidates)
    node.ownership.trust_candidates()
    if stops:
        node.ownership.leave(node.now, node_stays=True)
    effects = node.receive_record(*record, sender="b")
    assert (STOPS not in effects, node.recorded) == (goes_on, ("a", "a") if goes_on else record)
