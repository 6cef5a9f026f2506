"""Tests that exactly one working node has each VIP, after random faults in simulated clusters.

A `Story` has two to five speakers and two VIPs.  `play_faults` causes crashes, hangs, power losses,
partitions, cordons and outages of the API, and then repairs all.  `StoryWithBadNodes` also breaks interfaces
and kube-proxy for good.  `responders` are the speakers that reply to ARP, and `owners` the nodes to which the
replies lead.  `outages` and `overlaps` list the times with no owner and with two, and `lost_for_no_reason`
the VIPs that left a working node without a request.  `serving(node)` is `YES` or the node's fault; its
`can_serve` is False if the node certainly cannot serve.  In the end, the first candidate has each VIP,
because the simulated controller puts a lasting owner first.
"""

from __future__ import annotations

import os

import pytest

from speaker.ipc.availability import Serving
from tests.speaker.stories import Story, StoryWithBadNodes

SEEDS = int(os.environ.get("CRIER_SEEDS", "20"))
FIRST = int(os.environ.get("CRIER_FIRST_SEED", "0"))
MAX_OUTAGE = 2.0
"""Longest time in seconds without a reply after each event: the documented worst case."""
MAX_OVERLAP = 1.0
"""Longest time in seconds for which two nodes respond after each event, if packets are lost."""
SELF_CHECK_TIME = 15.0
"""Seconds in which the self-checks find the last faults of the LAN."""


@pytest.mark.parametrize("seed", range(FIRST, FIRST + SEEDS))
def test_one_living_node_has_each_vip_whatever_happens(seed: int) -> None:
    story = Story(seed)
    story.play_faults()
    for bound, intervals in ((MAX_OUTAGE, story.outages), (MAX_OVERLAP, story.overlaps)):
        for address, since, until in intervals:
            # a further event during an outage can prolong it, for example if the next owner fails, too
            events = max(1, story.count_events(since, until))
            assert until - since < bound * events, f"{address} from {since:.3f} to {until:.3f}\n{story.text}"
    assert story.lost_for_no_reason == [], story.text
    for vip in story.state.vips:
        assert story.owners(vip.address) == {vip.candidates[0]}, f"{vip.address} in the end\n{story.text}"
        assert story.responders(vip.address) == [vip.candidates[0]], story.text
        states = [speaker.ownership.vip_state(vip.address) for speaker in story.speakers.values()]
        assert {state and state.owner for state in states} == {vip.candidates[0]}, story.text


@pytest.mark.parametrize("seed", range(FIRST, FIRST + SEEDS))
def test_at_rest_no_vip_is_on_a_node_that_cannot_serve_while_another_one_can(seed: int) -> None:
    story = StoryWithBadNodes(seed)
    story.play_faults()
    story.run(SELF_CHECK_TIME)
    moves = len(story.moves)
    story.run(5.0)
    assert story.moves[moves:] == [], story.text
    for vip in story.state.vips:
        states = {story.serving(name) for name in vip.candidates}
        owners = story.responders(vip.address)
        assert len(owners) == (0 if states == {Serving.INTERFACE_DOWN} else 1), story.text
        if Serving.YES in states:
            assert story.serving(owners[0]).can_serve is not False, f"{vip.address}\n{story.text}"
