"""Decides which peers are this node's backups, and what each of them is told.  Does no I/O.

A backup is told only of new connections, because the prompt for a closed one does no harm.  When more than
half of its list is closed, it gets a complete list again.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from typing import Final

from speaker.features.waiting_clients import lists
from speaker.features.waiting_clients.lists import Scan, Update
from speaker.ipc.messages import MemberStatus

BACKUPS: Final = 2
"""Number of backups of a node, so that one is left if two nodes die together."""


class Sharing:
    """Knows what this node's backups have been told.  Each `begin_scan` is followed by one `end_scan`."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._start_ids: dict[str, int] = {}
        """The backups, each with the start ID of its speaker."""
        self._informed: set[str] = set()
        """The peers that have this node's list."""
        self._hashes = array("q")
        self._listed = 0
        """Number of connections in that list."""
        self._is_complete = False
        """True if the present scan makes a complete list."""

    def handle_members(self, members: Iterable[MemberStatus], near: AbstractSet[str]) -> None:
        """Choose the next speakers by name.  `near`: the nodes on this node's LAN, which come first.

        Their prompts take the same way to the clients as this node's packets.
        """
        running = {
            each.name: each.start_id
            for each in members
            if each.reachable and each.start_id and each.name != self._me
        }
        chosen = sorted(running, key=lambda name: (name not in near, name < self._me, name))[:BACKUPS]
        # A backup that only hangs keeps its list.  It may wake up after this node's death.
        self._informed &= running.keys()
        self._informed -= {name for name in chosen if running[name] != self._start_ids.get(name)}
        self._start_ids = {name: running[name] for name in chosen}

    def handle_lost_list(self, peer: str) -> None:
        """Note that a peer has asked for a complete list, or that a message has not reached it."""
        self._informed.discard(peer)

    @property
    def has_connections(self) -> bool:
        return bool(self._hashes)

    def count_shared(self) -> int:
        """Return the number of connections in the last scan, if a backup was told of them."""
        return len(self._hashes) if self._informed else 0

    @property
    def needs_complete_list(self) -> bool:
        lacks_list = self.has_connections and not self._informed >= self._start_ids.keys()
        return lacks_list or self._listed > 2 * len(self._hashes)

    def begin_scan(self) -> Iterable[int]:
        """Return the hashes of the connections that `lists.scan` may leave out."""
        self._is_complete = self.needs_complete_list or not self.has_connections
        return () if self._is_complete else self._hashes

    def end_scan(self, scan: Scan) -> list[tuple[str, Update]]:
        """Return the messages to send, each with its receiver."""
        self._hashes, backups = scan.hashes, self._start_ids.keys()
        update = Update(self._me, self._is_complete, tuple(scan.clients.items()))
        messages = [(name, Update(self._me, True, ())) for name in sorted(self._informed - backups)]
        if self._is_complete:
            receivers = backups if scan.clients else self._informed & backups
            self._informed, self._listed = set(backups if scan.clients else ()), 0
        else:
            self._informed &= backups
            receivers = self._informed if scan.clients else set()
        self._listed += len(scan.hashes) if self._is_complete else lists.count(update.clients)
        return messages + [(name, update) for name in sorted(receivers)]
