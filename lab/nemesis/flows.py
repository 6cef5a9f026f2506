"""Tells from a history what has happened to each flow, and which nodes it needed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from lab.nemesis.history import Frame, History, Opened, Served

TAKE: Final = 9
"""The TTL with which a node tells another one to serve a packet (docs/persistence-internals.md)."""
TESTED: Final = 15
"""The TTL with which a node says that it serves a datagram."""
PASSING_TIME: Final = 0.1
"""Seconds within which healthy nodes pass a packet on and answer it."""
PROBE_TIME: Final = 0.02
"""A segment that comes again within so many seconds is a tail loss probe, which a busy CPU can cause."""
_HALF: Final = 1 << 31


@dataclass(slots=True)
class Flow:
    opened: Opened
    any_pod: bool
    frames: list[Frame] = field(default_factory=list)
    served: list[Served] = field(default_factory=list)

    @property
    def is_udp(self) -> bool:
        return self.opened.protocol == "UDP"

    @property
    def is_outgoing(self) -> bool:
        """True if a pod has opened the flow.  Its packets count as answers, the first one, too."""
        return bool(self.opened.node)

    def list_requests(self) -> list[Frame]:
        return [each for each in self.frames if each.is_request]

    def list_hops(self, request: Frame) -> list[Frame]:
        """Return the frames in which nodes have passed a request on at once, and not only its repetition."""
        soon = (each for each in self.frames if request.at <= each.at <= request.at + PASSING_TIME)
        same = [each for each in soon if each.number == request.number]
        before_hops = takewhile(lambda each: not each.is_hop, same)
        if any(each.is_request and each.at > request.at + PROBE_TIME for each in before_hops):
            return []
        return [each for each in same if each.is_hop]

    def list_answers(self, until: float) -> list[Frame]:
        return [
            each for each in self.frames if each.at <= until and not each.to_vip and "R" not in each.flags
        ]

    def find_servers(self, at: float) -> set[str]:
        """Return the node that translates the address.  While a flow begins or moves, several answer."""
        answers = self.list_answers(at)
        if self.is_udp:
            return {each.sender for each in answers if each.at >= answers[-1].at - PASSING_TIME}
        return {each.sender for each in [each for each in answers if "D" in each.flags] or answers}

    def find_pod(self, at: float) -> str:
        """Return the node of the pod that has answered last, or an empty string."""
        return next((each.pod for each in reversed(self.served) if each.at <= at), "")

    def find_repeated(self) -> Iterator[Frame]:
        """Yield the client's segments that it had to repeat because no node has acknowledged them."""
        waiting: dict[int, Frame] = {}
        for frame in self.frames:
            if not frame.to_vip:
                waiting = {
                    number: each
                    for number, each in waiting.items()
                    if "R" not in frame.flags and not 0 < (frame.acknowledged - number) % (2 * _HALF) < _HALF
                }
            elif frame.flags in ("S", "D") and frame.is_request:
                if frame.number in waiting and frame.at > waiting[frame.number].at + PROBE_TIME:
                    yield waiting[frame.number]
                waiting[frame.number] = frame


def gather_flows(history: History) -> dict[int, Flow]:
    """Return the flows by their port."""
    frames, served = defaultdict(list), defaultdict(list)
    for frame in sorted(history.frames):
        frames[frame.port].append(frame)
    for answer in history.served:
        served[answer.port].append(answer)
    return {
        each.port: Flow(
            each, each.vip in history.any_pod and not each.node, frames[each.port], served[each.port]
        )
        for each in history.opened
    }
