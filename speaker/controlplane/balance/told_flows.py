"""Decides what the other speakers must learn about the open flows of this node's VIPs.  Does no I/O.

They need all of them, because the shares can change in the moment in which this node dies.
"""

from __future__ import annotations

import math
from collections import ChainMap, deque
from collections.abc import Collection, Mapping
from typing import Final

from speaker.balance import flows
from speaker.balance.nftables import Elements
from speaker.ipc.messages import MovedFlows

RESEND_INTERVAL: Final = 120.0
"""Seconds after which all flows are sent again, because a message can get lost on a busy machine."""


class ToldFlows:
    """The flows that the other speakers know from this one."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._vips: Collection[bytes] = frozenset()
        self._known: dict[str, dict[bytes, bytes]] = {}
        self._ended: deque[tuple[float, dict[bytes, bytes]]] = deque()
        """Flows that have ended, and the time until which the other speakers may still have them."""
        self._resend_at = -math.inf

    def forget(self) -> None:
        """Let the next `update` return all flows, because another speaker may know none."""
        self._resend_at = -math.inf

    @property
    def is_empty(self) -> bool:
        return not (self._ended or any(self._known.values()))

    def correct(self, renewed: Mapping[str, Elements]) -> MovedFlows | None:
        """Return a message with those of these new flows for whose ports the others know another node."""
        wrong: dict[str, Elements] = {}
        for name, known in self._known.items():
            told = ChainMap(known, *(ended for _, ended in reversed(self._ended)))
            new = renewed.get(name, {})
            wrong[name] = {key: node for key, node in new.items() if told.get(key, node) != node}
            known.update(wrong[name])
        messages = tuple(flows.list_flows("", (), wrong))
        return MovedFlows(messages, is_complete=False) if messages else None

    def tell_all(
        self, vips: Collection[bytes], found: Mapping[str, Elements], times: Mapping[bytes, float], now: float
    ) -> MovedFlows:
        """Return the message with all open flows of these VIPs.

        `found`: the flows, by IP version.  `times`: the seconds until the kernel forgets each of them.
        """
        self._vips, self._resend_at = vips, now + RESEND_INTERVAL
        self._known = {name: dict(each) for name, each in found.items()}
        return MovedFlows(tuple(flows.list_flows(self._node, vips, found, times)))

    def update(
        self,
        vips: Collection[bytes],
        found: Mapping[str, Elements],
        times: Mapping[bytes, float],
        now: float,
        most: int = flows.MAX_FLOWS,
    ) -> MovedFlows | None:
        """Return a message with the flows that have been opened or have ended; None if there are none.

        An ended flow gets the shortest time.  Otherwise another speaker would use it for the next connection
        from the same client port.  `most`: the largest possible number of `found` flows.  If there are so
        many, a missing one may still be open.
        """
        if vips != self._vips or now >= self._resend_at:
            return self.tell_all(vips, found, times, now)
        changed: dict[str, Elements] = {}
        ended: dict[bytes, float] = {}
        for name, each in found.items():
            known = self._known.get(name, {})
            new = {key: node for key, node in each.items() if known.get(key) != node}
            gone = {key: node for key, node in known.items() if key not in each} if len(each) < most else {}
            changed[name] = {**new, **gone}
            ended.update(dict.fromkeys(gone, 0.0))
            self._known[name] = dict(each)
            if gone:
                self._ended.append((now + 2 * flows.ENDED, gone))
        while self._ended and self._ended[0][0] <= now:
            self._ended.popleft()
        messages = tuple(flows.list_flows("", (), changed, {**times, **ended}))
        return MovedFlows(messages, is_complete=False) if messages else None
