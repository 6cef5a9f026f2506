"""Searches all orders of faults and gossip for a few speakers with the real `Bidder`, and one router.

A *fault* changes the truth: a node dies, a speaker is replaced, gossip is partitioned, or the annotation
changes.  A *step* lets one speaker learn one fact.  The cluster is *at rest* when no step is left.  The
router keeps the routes of a speaker that no longer runs, until `expire`.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from speaker.features.bgp_failover.bidder import HIGHEST_MED, Bidder
from speaker.features.bgp_failover.participants import PeerNames, Speaker, State
from speaker.ipc.messages import MedBid

STALE_TIME = 90.0
PEERS = frozenset({"tor"})
_describe = functools.cache(repr)


_bidders: list[Bidder] = []
_index_of_state: dict[object, int] = {}


class Node(NamedTuple):
    state: State
    """The truth: RUNNING, AWAY or FAILED."""
    bidder: int | None
    """An index of `_bidders`; None for a speaker of an earlier release."""
    peers: PeerNames
    """The annotation as this speaker has read it."""
    view: tuple[Speaker, ...]
    bid: MedBid = MedBid()
    route: int | None = 0
    """The MED at the router, where a missing one counts as 0.  None without a route."""


class World(NamedTuple):
    nodes: tuple[Node, ...]
    peers: PeerNames
    cut_off: frozenset[int] = frozenset()
    """The nodes on one side of a partition of gossip."""
    now: float = 0.0

    def select(self, state: State) -> set[int]:
        return {number for number, node in enumerate(self.nodes) if node.state is state}

    @property
    def in_use(self) -> set[int]:
        """The nodes to which the router sends traffic."""
        routes = {number: node.route for number, node in enumerate(self.nodes) if node.route is not None}
        return {number for number, med in routes.items() if med == min(routes.values())}

    def change(self, number: int, **fields: Any) -> World:
        nodes = *self.nodes[:number], self.nodes[number]._replace(**fields), *self.nodes[number + 1 :]
        return World(nodes, self.peers, self.cut_off, self.now)

    def decide(self, number: int, **news: Any) -> World:
        """Give a speaker news, and pass its decision to gossip and to the router."""
        node = self.nodes[number]._replace(**news)
        if node.bidder is None:
            return self.change(number, **news, route=0)
        bidder, bid, med = _update(node.bidder, number, node.peers, node.view, self.now)
        return self.change(number, **news, bidder=bidder, bid=bid, route=med or 0)

    def learn(self, number: int, other: int, seen: Speaker) -> World:
        view = self.nodes[number].view
        return self.decide(number, view=(*view[:other], seen, *view[other + 1 :]))

    def find_news(self, number: int, other: int, known: Speaker) -> Speaker:
        """Return what gossip will tell a speaker about another one."""
        node = self.nodes[other]
        is_connected = (number in self.cut_off) == (other in self.cut_off)
        if is_connected and node.state is State.RUNNING:
            return Speaker(State.RUNNING, node.bid)
        # The last metadata of a lost speaker may never arrive.
        if is_connected and node.state is State.AWAY:
            return Speaker(State.AWAY, known.bid)
        return Speaker(State.FAILED if known.bid else State.UNKNOWN, known.bid)

    def list_steps(self) -> Iterator[tuple[str, World]]:
        for number in sorted(self.select(State.RUNNING)):
            node = self.nodes[number]
            if node.bidder is None:
                continue
            if node.peers != self.peers:
                yield f"{number} reads the annotation", self.decide(number, peers=self.peers)
            for other, known in enumerate(node.view):
                if other != number and (news := self.find_news(number, other, known)) != known:
                    yield f"{number} learns of {other}: {_describe(news)}", self.learn(number, other, news)

    def settle(self) -> World:
        world = self
        while step := next(world.list_steps(), None):
            world = step[1]
        return world


def _make_hashable(value: object) -> object:
    if isinstance(value, dict):
        return frozenset((key, _make_hashable(each)) for key, each in value.items())
    return _make_hashable(vars(value)) if hasattr(value, "__dict__") else value


def _freeze(bidder: Bidder) -> int:
    """Store a bidder that no longer changes.  Return its index, which is the same for equal states."""
    index = _index_of_state.setdefault(_make_hashable(bidder), len(_bidders))
    if index == len(_bidders):
        _bidders.append(bidder)
    return index


@functools.lru_cache(maxsize=1 << 17)
def _update(
    frozen: int, me: int, peers: PeerNames, view: tuple[Speaker, ...], now: float
) -> tuple[int, MedBid, int | None]:
    bidder = copy.deepcopy(_bidders[frozen])
    speakers = {str(number): each for number, each in enumerate(view) if number != me}
    bidder.update(peers, speakers, STALE_TIME, now)
    return _freeze(bidder), bidder.bid, bidder.meds.get("tor")


# --------------------------------------------------------------------------------------------------- faults

Fault = Callable[[World], Iterator[tuple[str, World]]]


def start(world: World, number: int, *, is_old: bool = False) -> World:
    """Start a speaker.  It gets the list of members before it announces."""
    view = tuple(world.find_news(number, other, Speaker(State.UNKNOWN)) for other in range(len(world.nodes)))
    view = (*view[:number], Speaker(State.UNKNOWN), *view[number + 1 :])
    bidder = None if is_old else _freeze(Bidder(str(number), MedBid(), HIGHEST_MED, world.now))
    return world.change(number, state=State.RUNNING, bidder=bidder, bid=MedBid()).decide(
        number, peers=world.peers, view=view
    )


def die(world: World) -> Iterator[tuple[str, World]]:
    for number in world.select(State.RUNNING) | world.select(State.AWAY):
        yield f"{number} dies", world.change(number, state=State.FAILED)


def stop(world: World) -> Iterator[tuple[str, World]]:
    for number in world.select(State.RUNNING):
        yield f"the speaker of {number} stops", world.change(number, state=State.AWAY)


def come_back(world: World) -> Iterator[tuple[str, World]]:
    for number in world.select(State.FAILED) | world.select(State.AWAY):
        yield f"{number} starts", start(world, number)


def restart(world: World) -> Iterator[tuple[str, World]]:
    for number in world.select(State.RUNNING):
        yield f"{number} gets a new speaker", start(world, number)


def roll_back(world: World) -> Iterator[tuple[str, World]]:
    for number in range(len(world.nodes)):
        yield f"{number} gets an old speaker", start(world, number, is_old=True)


def false_alarm(world: World) -> Iterator[tuple[str, World]]:
    for number in world.select(State.RUNNING):
        for other in world.select(State.RUNNING) - {number}:
            seen = Speaker(State.FAILED, world.nodes[number].view[other].bid)
            yield f"{number} takes {other} for dead", world.learn(number, other, seen)


def partition(world: World) -> Iterator[tuple[str, World]]:
    for size in range(1, len(world.nodes) // 2 + 1):
        for first in range(len(world.nodes) - size + 1):
            side = frozenset(range(first, first + size))
            yield f"{set(side)} is cut off", world._replace(cut_off=side)


def heal(world: World) -> Iterator[tuple[str, World]]:
    yield "the partition ends", world._replace(cut_off=frozenset())


def toggle(world: World) -> Iterator[tuple[str, World]]:
    yield "the annotation changes", world._replace(peers=PEERS - world.peers)


def expire(world: World, seconds: float = STALE_TIME) -> World:
    """Let the router drop the routes of dead nodes, and let the speakers' timers run."""
    world = world._replace(now=world.now + seconds)
    for number in world.select(State.FAILED):
        world = world.change(number, route=None)
    for number in world.select(State.RUNNING):
        world = world.decide(number)
    return world.settle()


# --------------------------------------------------------------------------------------------------- search


def make_world(size: int, *, peers: PeerNames = PEERS, old: int = 0) -> World:
    """Return a cluster at rest whose first `old` speakers are of an earlier release."""
    world = World((Node(State.FAILED, None, peers, (), route=None),) * size, peers)
    for number in range(size):
        world = start(world, number, is_old=number < old).settle()
    return world


def search(first: World, faults: Sequence[Fault]) -> Iterator[tuple[World, str]]:
    """Yield each state of rest after the faults, with a story that leads to it.

    The faults happen in this order, each at any node and between any two steps.  Fails if the MED falls
    further than the faults explain, as it would in a bidding war.
    """
    lowest = min(node.bid.med or HIGHEST_MED for node in first.nodes) - len(faults)
    stack: list[tuple[World, int, tuple[str, ...]]] = [(first, 0, ())]
    seen = {(first, 0)}
    while stack:
        world, done, story = stack.pop()
        assert all(not node.route or node.route >= lowest for node in world.nodes), "\n".join(story)
        following = [(text, after, done) for text, after in world.list_steps()]
        if done < len(faults):
            following += [(text, after, done + 1) for text, after in faults[done](world)]
        elif not following:
            yield world, "\n".join(story)
        for text, after, count in following:
            if (after, count) not in seen:
                seen.add((after, count))
                stack.append((after, count, (*story, text)))
