"""Assigns watchers, the few members that ping a member for the fast failure detector.

It uses rendezvous hashing, so all members compute the same result without messages.  To find the watchers of
node-1, each other member is ranked by a hash of "node-1" and its own name.  The first reachable ones, three
by default, are the watchers.  If one of them leaves, the fourth takes its place, and the other two stay.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from typing import Final

from memberlist.swim.entry import MemberEntry
from memberlist.swim.table import MemberTable

MAX_RANKS: Final = 16384
"""Limit for the hashes that are kept in memory.  They take about 3 MiB."""
MAX_RANKED: Final = 1 << 22
"""Limit for the entries of all rankings together, 8 bytes each.  It is enough for 2000 members."""


@lru_cache(maxsize=MAX_RANKS)
def rank(member: str, watcher: str) -> bytes:
    """Return the rank of `watcher` as a watcher of `member`.  The greatest rank comes first.

    This must not change between versions, because all members must get the same result.
    """
    text = f"{member}\0{watcher}".encode("utf-8", "surrogateescape")
    return blake2b(text, digest_size=8).digest()


@dataclass(slots=True)
class _HigherRanked:
    """The reachable members that outrank the local member as watchers of one member."""

    names: set[str] = field(default_factory=set)
    """Their names.  The search ends when there are as many as a member has watchers, because the local member
    is then no watcher.
    """
    complete: bool = False
    """True if the search has checked all reachable members."""


class WatcherAssignment:
    """Computes the watchers of each member, and the members that the local member watches."""

    def __init__(self, name: str, watchers: int) -> None:
        """Start with empty caches.  `name` is the local member's; `watchers` is the number per member."""
        self._name, self._count = name, watchers
        self._higher_ranked: dict[str, _HigherRanked] = {}
        self._reachable: frozenset[str] = frozenset()
        self._rankings: dict[str, tuple[str, ...]] = {}
        """For each member, all others by rank.  It is cleared when a member is added, which
        `MemberTable.population` counts.
        """
        self._population = -1

    def watchers(self, name: str, table: MemberTable) -> list[str]:
        """Return the names of the watchers of a member, in the order of their ranks."""
        if self._population != table.population:
            self._population = table.population
            self._rankings.clear()
        ranking = self._rankings.get(name)
        if ranking is None:
            others = (other for other in table.members if other != name)
            ranking = tuple(sorted(others, key=lambda other: rank(name, other), reverse=True))
            if len(ranking) * len(self._rankings) >= MAX_RANKED:
                self._rankings.clear()
            self._rankings[name] = ranking
        members = table.members
        reachable = (other for other in ranking if other in members and members[other].reachable)
        return list(islice(reachable, self._count))

    def other_watchers(self, name: str, table: MemberTable) -> list[MemberEntry]:
        """Return the watchers of a member, except for the local member."""
        return [table.members[watcher] for watcher in self.watchers(name, table) if watcher != self._name]

    def select_watched(self, names: Iterable[str], reachable: Sequence[str]) -> list[str]:
        """Return the members among `names` that this member must watch.

        `reachable` has the names of all other members that are reachable.  The method uses results of the
        last call, so that the change of one member costs only about fifty hashes.
        """
        current = frozenset(reachable)
        added, removed = tuple(current - self._reachable), self._reachable - current
        self._reachable = current
        before, self._higher_ranked = self._higher_ranked, {}
        assigned = []
        for name in names:
            higher = self._higher_ranked[name] = before.get(name) or _HigherRanked()
            higher.names -= removed
            # After a complete search, only the new members need a check.  After one that ended early, search
            # again only if too few of the higher ranked remain.
            if higher.complete:
                higher.complete = self._add_higher_ranked(name, added, higher)
            elif len(higher.names) < self._count:
                higher.complete = self._add_higher_ranked(name, reachable, higher)
            if len(higher.names) < self._count:
                assigned.append(name)
        return assigned

    def _add_higher_ranked(self, name: str, candidates: Sequence[str], higher: _HigherRanked) -> bool:
        """Add candidates that outrank the local member as watchers of `name`.

        Return False if the search ended early, because there are enough watchers without this member.
        """
        # Start at another candidate for each name.  Otherwise all searches would find the same members first,
        # and all would have to be repeated when one of these members disappears.
        own_rank = rank(name, self._name)
        start = int.from_bytes(own_rank, "big") % len(candidates) if candidates else 0
        # Negative indexes wrap around, so this visits each candidate once, beginning at `start`.
        for place in range(start - len(candidates), start):
            other = candidates[place]
            if other != name and rank(name, other) > own_rank:
                higher.names.add(other)
                if len(higher.names) == self._count:
                    return False
        return True
