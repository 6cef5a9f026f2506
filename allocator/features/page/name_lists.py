"""Shows lists of names, such as the Services that an incident has hit, so that each can be opened in full.

A node that pauses every night hits the same hundreds of Services each time.  So the page has each long list
only once, in a hidden part.  The script copies it to where a user opens it, and searches it there.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

from allocator.features.page.elements import collapsible
from crier.diagnosis.vips import VipLine
from crier.ops.text import escape_html

MAX_UNFOLDED: Final = 4
"""Number of names up to which a list is shown at once."""


class NameLists:
    """The lists of one page."""

    def __init__(self, vips: Iterable[VipLine]) -> None:
        self._keys: dict[tuple[str, ...], str] = {}
        """The id of each long list's hidden copy."""
        self._addresses: dict[str, list[str]] = {}
        for vip in vips:
            for service in vip.services:
                self._addresses.setdefault(service, []).append(vip.address)

    def show(self, element_id: str, title: str, entries: Sequence[str], total: int = 0) -> str:
        """Return a list; "" if it is empty.  `total`: its length, if entries are missing.

        An entry is a name, which a space and a remark may follow.
        """
        if not entries:
            return ""
        count = f"{len(entries):,}" + (f" of {total:,}" if total > len(entries) else "")
        heading = f"<small>{escape_html(title)} ({count})</small>"
        if len(entries) <= MAX_UNFOLDED:
            return f'<p class="names">{heading} {self._join(entries)}</p>'
        if (names := tuple(entries)) not in self._keys:
            self._keys[names] = f"list-{hashlib.sha256(repr(names).encode()).hexdigest()[:16]}"
        place = f'<p class="names" data-list="{self._keys[names]}"></p>'
        return collapsible(element_id, f"{heading} <mark></mark>", place)  # the search fills the mark

    def show_hidden_copies(self) -> str:
        return "".join(f'<p id="{key}">{self._join(names)}</p>' for names, key in self._keys.items())

    def show_name(self, entry: str) -> str:
        """Return an entry.  The search also finds a Service by its present addresses."""
        addresses = " ".join(self._addresses.get(entry.partition(" ")[0], ()))
        alias = f' data-alias="{escape_html(addresses)}"' if addresses else ""
        return f"<span{alias}>{escape_html(entry)}</span>"

    def _join(self, entries: Iterable[str]) -> str:
        return " ".join(map(self.show_name, entries))
