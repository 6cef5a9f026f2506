"""Checks in the records of a chaos test (the nemesis) that no VIP moves to a doubtful node while a better one
works.  No I/O.

The moves come from the frames at the switch, and the doubts from the events and from the logged results of
test SYNs.  Nothing comes from the speakers' ranking, which is the subject.  Some doubts cannot be told
exactly.  So a move is wrong only if its target certainly had a worse doubt than another node can have had.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum, auto
from math import inf
from typing import Final, NamedTuple

from lab.nemesis.events import Kind
from lab.nemesis.harm import Harm, HarmKind
from lab.nemesis.health import Health, Span
from lab.nemesis.history import Frame, History, SynResult

NEWS_TIME: Final = 2.0
"""Seconds in which all speakers learn that a doubt has begun or ended, also on a busy machine."""
WRITE_TIME: Final = 0.5
"""Seconds by which speakers can see the end of a drain or a cordon before the nemesis has recorded it."""
VERDICT_LIFETIME: Final = 60.0
"""Seconds for which a failed test certainly counts.  No log shows whether a tester has renewed it."""
PROBATION_TIME: Final = 120.0
"""Seconds after a move in which failing clients can undo it."""
_CLIENT_FAULTS: Final = Kind.PODS, Kind.NO_FORWARDING, Kind.LOSSY
"""The events that let a node's clients fail while its speaker runs."""


class _Doubt(IntEnum):
    """What speaks against a node, the mildest first."""

    NONE = auto()
    CORDONED = auto()
    FLAPPING = auto()
    FAILS_OTHER_VIP = auto()
    FAILS_THIS_VIP = auto()
    DRAINED = auto()


class _Stay(NamedTuple):
    """A period in which one node has got a VIP's packets."""

    vip: str
    node: str
    begin: float
    end: float


def find_doubtful_moves(history: History, health: Health) -> Iterator[Harm]:
    """Yield a harm for each move to a doubtful node.  With BGP, the router chooses, so there is none."""
    if history.network.bgp:
        return
    for vip, requests in history.group_requests().items():
        stays = _list_stays(vip, requests)
        for number in range(1, len(stays)):
            yield from _Move(history, health, stays[:number], stays[number]).judge()


def _list_stays(vip: str, requests: list[Frame]) -> list[_Stay]:
    stays: list[_Stay] = []
    for request in requests:
        begin = stays.pop().begin if stays and stays[-1].node == request.receiver else request.at
        stays.append(_Stay(vip, request.receiver, begin, request.at))
    return stays


class _Move:
    """The beginning of a stay, and what the speakers must have known then."""

    def __init__(self, history: History, health: Health, earlier: list[_Stay], stay: _Stay) -> None:
        self._history, self._health, self._earlier = history, health, earlier
        self._vip, self._target, self._at = stay.vip, stay.node, stay.begin
        self._lately = Span(self._at - NEWS_TIME, self._at)

    def judge(self) -> Iterator[Harm]:
        """Yield a harm if the move is wrong."""
        doubt = self._find_certain_doubt(self._target)
        if doubt is _Doubt.NONE or not self._is_chosen_by_ranking():
            return
        better = [
            node
            for node in self._history.network.nodes
            if self._works(node) and self._find_possible_doubt(node) < doubt
        ]
        if better:
            move = f"{self._vip} has moved from {self._earlier[-1].node} to {self._target}"
            yield Harm(self._at, HarmKind.DOUBTFUL_MOVE, f"{move} ({doubt.name}), not to {', '.join(better)}")

    def _is_chosen_by_ranking(self) -> bool:
        # Of two nodes that both respond, as after a partition, the client can alternate between them.
        has_kept_it = any(
            each.node == self._target and each.end > self._lately.begin for each in self._earlier
        )
        return (
            self._health.is_informed(self._target, *self._lately)
            and not self._health.has_old_speaker(*self._lately)
            and not (has_kept_it or self._is_placed() or self._is_undone())
        )

    def _is_placed(self) -> bool:
        """Return whether the nemesis has asked for this move.  A placement can wait, but moves a VIP once."""
        service = self._history.services.get(self._vip)
        placements = sorted(
            (begin, event.node)
            for begin, _, event in self._history.event_runs
            if begin <= self._at and (event.kind is Kind.REBOOT or event.service == service)
        )
        if any(node == self._target and at >= self._lately.begin for at, node in placements):
            return True
        had_it_at = max((each.end for each in self._earlier if each.node == self._target), default=-inf)
        return any(node == self._target and at > had_it_at for at, node in placements[-1:])

    def _is_undone(self) -> bool:
        """Return whether the VIP goes back because its clients fail, which needs no test and no choice."""
        left = self._earlier[-1]
        return (
            [each.node for each in self._earlier[-2:-1]] == [self._target]
            and self._at < left.begin + PROBATION_TIME
            and self._has_failed_clients(left)
            and not any(
                (each.vip, each.node) == (self._vip, left.node) and left.begin <= each.at <= self._at
                for each in self._history.forced_moves
            )
        )

    def _has_failed_clients(self, stay: _Stay) -> bool:
        return any(self._health.has_event(stay.node, kind, stay.begin, stay.end) for kind in _CLIENT_FAULTS)

    def _works(self, node: str) -> bool:
        health, lately = self._health, self._lately
        return (
            health.is_informed(node, *lately)
            and health.is_undisturbed(node, *lately)
            and not health.has_evicted_pod(node, *lately, is_udp=True)
        )

    def _find_certain_doubt(self, node: str) -> _Doubt:
        """Return the worst doubt that has held for so long that the news has arrived."""
        begin, end = self._lately
        doubts = self._list_doubts(node, is_certain=True)
        held = (doubt for doubt, span in doubts if span.begin <= begin and end + WRITE_TIME <= span.end)
        return max(held, default=_Doubt.NONE)

    def _find_possible_doubt(self, node: str) -> _Doubt:
        """Return the worst doubt that any speaker can have had."""
        possible = self._list_doubts(node, is_certain=False)
        doubts = [doubt for doubt, span in possible if span.overlaps(*self._lately)]
        # A VIP avoids a node on which it has failed, for longer than a round lasts.
        has_failed_there = any(
            (each.vip, each.node) == (self._vip, node) and each.at <= self._at
            for each in self._history.syn_results
        )
        if has_failed_there or any(
            self._has_failed_clients(each) for each in self._earlier if each.node == node
        ):
            doubts.append(_Doubt.FAILS_THIS_VIP)
        if self._health.may_flap(node, self._at):
            doubts.append(_Doubt.FLAPPING)
        return max(doubts, default=_Doubt.NONE)

    def _list_doubts(self, node: str, *, is_certain: bool) -> Iterator[tuple[_Doubt, Span]]:
        for span in self._health.list_event_spans(node, Kind.DRAIN):
            yield _Doubt.DRAINED, span
        for reboot in self._history.reboots:
            if reboot.node == node:
                yield _Doubt.CORDONED, Span(reboot.cordoned, reboot.uncordoned)
        for vip in {each.vip for each in self._history.syn_results}:
            results = sorted(
                each for each in self._history.syn_results if (each.vip, each.node) == (vip, node)
            )
            blames_node = all(each.has_passed or each.blames_node for each in results)
            if is_certain and vip != self._vip and not blames_node:
                continue
            for span in _list_failures(results, is_certain=is_certain):
                yield _Doubt.FAILS_THIS_VIP if vip == self._vip else _Doubt.FAILS_OTHER_VIP, span


def _list_failures(results: list[SynResult], *, is_certain: bool) -> Iterator[Span]:
    """Yield the periods in which all speakers, or else any, can have known that one VIP fails on one node."""
    for number, result in enumerate(results):
        later = results[number + 1 :]
        passed_at = next((each.at for each in later if each.has_passed), inf)
        if not result.has_passed:
            yield Span(result.at, min(passed_at, result.at + VERDICT_LIFETIME) if is_certain else passed_at)
        elif later and later[0].has_passed and not is_certain:
            yield Span(result.at, passed_at)  # a speaker has missed the first recovery, and tested again
