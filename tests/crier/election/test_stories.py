"""Tells each story about two nodes to every chooser.  All must pick the same node, for the same reason.

Each story is told twice, with the two nodes' names exchanged, so that no hash can make it come true.
"""

from __future__ import annotations

from typing import NamedTuple

import pytest

from crier.election.ranking import DOUBTS, Reason
from tests.crier.election.choosers import CHOOSERS, OTHERS, Facts

PREFERRED = Reason.PREFERRED


class Story(NamedTuple):
    chosen: tuple[Reason, ...]
    """What is known about the node that gets the VIP.  The last fact is the reason."""
    other: tuple[Reason, ...]


STORIES = {
    "a preferred node comes first": Story((PREFERRED,), ()),
    "a node has only just passed its tests again": Story((), (Reason.RECOVERING,)),
    "a node is cordoned": Story((), (Reason.CORDONED,)),
    "a node keeps failing": Story((), (Reason.FLAPPING,)),
    "a node's pod terminates": Story((), (Reason.POD_TERMINATING,)),
    "a node's kube-proxy has not started": Story((), (Reason.UNCONFIRMED,)),
    "a node forwards nothing for another VIP": Story((), (Reason.FAILS_OTHER_VIP,)),
    "the Service avoids a node": Story((), (Reason.AVOIDED,)),
    "a node has failed this VIP's tests": Story((), (Reason.FAILS_TESTS,)),
    "a node has been ordered to give the VIP up": Story((), (Reason.MUST_LEAVE,)),
    "a node is unhealthy": Story((), (Reason.UNHEALTHY,)),
    "the preferred node is ill": Story((), (PREFERRED, Reason.FAILS_OTHER_VIP)),
    "the preferred node is avoided": Story((), (PREFERRED, Reason.AVOIDED)),
    "the preferred node is cordoned": Story((), (PREFERRED, Reason.CORDONED)),
    "a cordon is milder than failed tests": Story((Reason.CORDONED,), (Reason.FAILS_TESTS,)),
    "another VIP's failure is milder than an own one": Story(
        (Reason.FAILS_OTHER_VIP,), (Reason.FAILS_TESTS,)
    ),
    "of equally doubtful nodes the preferred one wins": Story(
        (PREFERRED, Reason.FLAPPING), (Reason.FLAPPING,)
    ),
}


@pytest.mark.parametrize("choose", CHOOSERS)
@pytest.mark.parametrize("title", STORIES)
def test_story(title, choose):
    story = STORIES[title]
    for chosen, other in (OTHERS, reversed(OTHERS)):
        known = {chosen: story.chosen, other: story.other}
        facts = Facts(
            doubts={name: fact for name in known for fact in known[name] if fact in DOUBTS},
            preferred=tuple(name for name in known if PREFERRED in known[name]),
        )
        node, reason = choose(facts)
        assert node == chosen
        if reason is not None:
            assert reason == story.chosen[-1] if story.chosen else reason not in (*DOUBTS, PREFERRED)


def test_each_doubt_has_a_story():
    assert {fact for story in STORIES.values() for fact in story.other} >= {*DOUBTS}
