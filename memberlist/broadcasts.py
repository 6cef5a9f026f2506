"""The queue of messages to gossip.  Each one is sent a limited number of times.

The protocol puts them into the free space of its packets.  A *token* is a number with which the caller can
find out when a message has been sent often enough.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from dataclasses import dataclass
from typing import TypeAlias

from memberlist.arguments import check_octets

_Key: TypeAlias = tuple[int, int, int]
"""The sort key of a message: its transmissions so far, its negated length, and its negated number."""


@dataclass(slots=True)
class _Item:
    name: str
    message: bytes
    token: int | None
    transmits: int = 0


class Broadcasts:
    """The queue.  Messages that were sent least come first, then longer ones, then newer ones.

    A new message about a member replaces the older one about the same member.
    """

    def __init__(self) -> None:
        self._items: dict[int, _Item] = {}
        """The messages by their serial number."""
        self._order: list[_Key] = []
        """The sort keys of all messages, sorted."""
        self._by_name: dict[str, int] = {}
        self._next_id = 0
        self._finished: list[int] = []

    def __len__(self) -> int:
        return len(self._items)

    def queue(self, name: str, message: bytes, token: int | None = None) -> None:
        """Add a message about the member `name`.

        `finished` returns `token` after the message has left the queue.
        """
        check_octets("message", message)
        if (old := self._by_name.get(name)) is not None:
            self._remove(old)
        self._next_id += 1
        self._items[self._next_id] = _Item(name, message, token)
        self._by_name[name] = self._next_id
        insort(self._order, self._key(self._next_id))

    def take(self, overhead: int, limit: int, transmit_limit: int) -> list[bytes]:
        """Return the messages for one packet.

        Each message takes its length and `overhead` bytes.  Together they take at most `limit` bytes.  A
        message leaves the queue after it was returned `transmit_limit` times.
        """
        taken: list[int] = []
        used = 0
        for _, negated_length, negated_number in self._order:
            if used + overhead >= limit:
                break
            size = overhead - negated_length
            if used + size <= limit:
                taken.append(-negated_number)
                used += size
        messages = []
        for number in taken:
            item = self._items[number]
            messages.append(item.message)
            if item.transmits + 1 >= transmit_limit:
                self._remove(number)
            else:
                self._unorder(number)
                item.transmits += 1
                insort(self._order, self._key(number))
        return messages

    def prune(self, keep: int) -> None:
        """Remove messages until `keep` remain.  Those that were sent most often go first."""
        while len(self._order) > keep:
            _, _, negated_number = self._order[-1]
            self._remove(-negated_number)

    def finished(self) -> list[int]:
        """Return the tokens of all messages that have left the queue since the last call."""
        done, self._finished = self._finished, []
        return done

    def _key(self, number: int) -> _Key:
        item = self._items[number]
        return (item.transmits, -len(item.message), -number)

    def _unorder(self, number: int) -> None:
        del self._order[bisect_left(self._order, self._key(number))]

    def _remove(self, number: int) -> None:
        self._unorder(number)
        item = self._items.pop(number)
        del self._by_name[item.name]
        if item.token is not None:
            self._finished.append(item.token)
