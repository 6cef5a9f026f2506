"""Searches all orders of messages, timers and faults of a few speakers with one VIP.

`explore` runs the real `Ownership`, and raises `BrokenPromise` with the shortest story in which no node or
two nodes respond for too long, speakers disagree about the owner, or the VIP moves without a reason.
`Bounds` has the numbers of nodes and of faults and repairs; `hasty` ones come before the cluster is at rest,
and `delays` let timers overtake messages.  `dead` nodes have no power from the start.  A `cut` is a
partition; on a *second LAN*, the cut-off node's kernel still replies.  In a story, `@` is the setup, `>` an
event, and `=` the broken promise.  The later tests plant mistakes, which the search must find.  Node n0
owns the VIP at first, and must keep it through a partition if its side has at least half of the live nodes.

`ROWS` is the state table of a VIP: its phase and the decision select the actions.  A *stand-in* does proxy
ARP for a node whose speaker is down, and the *record* is the value in gossip that names the owner.  `FOLLOW`
leaves the VIP to a peer, and `REASSERT` keeps it against a peer's newer record.
"""

from __future__ import annotations

import pytest

from speaker.dataplane.ownership import partitions
from speaker.dataplane.ownership.decision import Result
from speaker.dataplane.ownership.lan_activity import LanActivity
from speaker.dataplane.ownership.machine import ROWS, Actions
from speaker.dataplane.ownership.state import HandingOver, Idle, Owned, StandingIn
from speaker.ipc.connectivity import Connectivity
from tests.speaker.search.cluster import Bounds
from tests.speaker.search.explorer import explore
from tests.speaker.search.promises import BrokenPromise
from tests.tools.extended import extended

CUTS = frozenset({"cut"})
LAST_TWO = Bounds(3, 2, kinds=CUTS, dead=1)
SMALL = {
    "2 speakers, 2 events": Bounds(2, 2),
    "2 speakers with a second LAN": Bounds(2, 2, has_second_lan=True),
    "3 speakers, one is dead, a cut": LAST_TWO,
    "the last two with a second LAN": Bounds(3, 2, kinds=CUTS, dead=1, has_second_lan=True),
    "3 speakers, 1 event": Bounds(3, 1),
}
MEDIUM = {
    "3 speakers, 2 events": Bounds(3, 2),
    "the same with a second LAN": Bounds(3, 2, has_second_lan=True),
    "3 speakers, 1 event, 1 delay": Bounds(3, 1, delays=1),
    "4 speakers, 1 event": Bounds(4, 1),
}
LARGE = {
    "2 speakers, 3 events": Bounds(2, 3),
    "2 speakers, 2 events, 1 delay": Bounds(2, 2, delays=1),
    "3 speakers, 3 events": Bounds(3, 3),
    "the same with a second LAN": Bounds(3, 3, has_second_lan=True),
    "3 speakers, 2 events, 1 delay": Bounds(3, 2, delays=1),
    "3 speakers, a cut that ends at any moment": Bounds(3, 2, hasty=1, kinds=CUTS),
    "3 speakers, crashes at any moment": Bounds(3, 2, hasty=1, kinds=frozenset({"power", "crash"})),
    "3 speakers, hand-overs at any moment": Bounds(3, 2, hasty=1, kinds=frozenset({"stop", "move"})),
    "4 speakers, 2 events": Bounds(4, 2, kinds=CUTS | {"power"}),
    "5 speakers, one is dead, a cut": Bounds(5, 2, kinds=CUTS, dead=1),
}


@pytest.mark.parametrize("bounds", [*SMALL.values(), *map(extended, MEDIUM.values())], ids=[*SMALL, *MEDIUM])
def test_no_short_story_breaks_a_promise(bounds: Bounds) -> None:
    print(explore(bounds), "states")


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("bounds", LARGE.values(), ids=LARGE)
def test_no_longer_story_breaks_a_promise(bounds: Bounds) -> None:
    print(explore(bounds), "states")


MISTAKES = {
    "an owner does not answer": (Idle, Result.RESPOND, Actions.start_responding, "no node answers"),
    "an owner writes no record": (Idle, Result.RESPOND, Actions.write_record, "have the VIP"),
    "a stand-in does not answer": (Idle, Result.STAND_IN, Actions.start_responding, "no node answers"),
    "a stand-in does not take over": (StandingIn, Result.RESPOND, Actions.start_responding, ""),
    "the loser of a partition goes on": (Owned, Result.FOLLOW, Actions.stop_responding, "have the VIP"),
    "a hand-over never ends": (HandingOver, Result.FOLLOW, Actions.stop_responding, "have the VIP"),
    "the winner of a partition is silent": (Owned, Result.REASSERT, Actions.reassert_record, "have the VIP"),
    "an owner asks no successor": (Owned, Result.HAND_OVER, Actions.query_successor, "for the owner"),
    "a stand-in asks no successor": (StandingIn, Result.HAND_OVER, Actions.query_successor, "for the owner"),
    "a speaker follows a lost one for ever": (Idle, Result.FOLLOW, Actions.decide_later, "no node answers"),
}
"""A row's phase and decision, the action that it loses, and words of the broken promise; "" matches any."""


@pytest.mark.parametrize(("phase", "result", "action", "words"), MISTAKES.values(), ids=MISTAKES)
@pytest.mark.variants
def test_the_search_finds_a_mistake_in_the_table(monkeypatch, phase, result, action, words) -> None:
    row = ROWS[phase, result]
    rest = tuple(each for each in row.actions if each is not action)
    monkeypatch.setitem(ROWS, (phase, result), row._replace(actions=rest))
    with pytest.raises(BrokenPromise, match=f"(^|\n= .*){words}") as found:
        explore(Bounds(3, 2))
    # `explore` also wraps a crash of the speaker's code in `BrokenPromise`.  That does not count.
    assert isinstance(found.value.__cause__ or found.value, BrokenPromise), "and no exception of the product"


def list_events(problem: BrokenPromise) -> list[str]:
    return [line for line in str(problem).splitlines() if line.startswith(("@", ">", "="))]


def test_the_search_finds_that_a_second_lan_hides_a_partition(monkeypatch) -> None:
    # The mistake: the cut-off n1 counts the nodes that it reaches on the second LAN for its own side.
    monkeypatch.setattr(partitions, "is_on_lan", lambda *_: True)
    with pytest.raises(BrokenPromise) as found:
        explore(Bounds(3, 2, has_second_lan=True, kinds=CUTS))
    assert list_events(found.value) == [
        "@ a second LAN",
        "> node n1 is cut off",
        "> the partition ends",
        "= n0 has served all the time, but n1 has the VIP",
    ]


@pytest.mark.parametrize("bounds", [Bounds(2, 2, kinds=CUTS), LAST_TWO], ids=["of two", "of three"])
def test_the_search_finds_that_the_last_two_nodes_swap_without_the_frame_counter(monkeypatch, bounds) -> None:
    # The mistake: the node that was cut off does not notice that it has received no frames meanwhile.
    monkeypatch.setattr(LanActivity, "start", lambda *_: None)
    with pytest.raises(BrokenPromise) as found:
        explore(bounds)
    assert list_events(found.value)[1:] == [  # after "@ 2 nodes", or the dead node's loss of power
        "> node n1 is cut off",
        "> the partition ends",
        "= n0 has served all the time, but n1 has the VIP",
    ]


@pytest.mark.long
def test_the_search_finds_that_a_dead_node_makes_two_halves_minorities(monkeypatch) -> None:
    count_side = partitions.NodeHistory.count_side

    # The mistake: the total of which a side needs the majority includes a node that died earlier.
    def count_the_dead_too(history, speakers, *arguments) -> Connectivity:
        return Connectivity(count_side(history, speakers, *arguments).reached, len(speakers))

    monkeypatch.setattr(partitions.NodeHistory, "count_side", count_the_dead_too)
    with pytest.raises(BrokenPromise) as found:
        explore(Bounds(5, 2, kinds=CUTS, dead=1))
    assert list_events(found.value) == [
        "@ 5 nodes",
        "> node n4 loses power",
        "> nodes n1, n2 are cut off",
        "> the partition ends",
        "= n0 has served all the time, but n1 has the VIP",
    ]
