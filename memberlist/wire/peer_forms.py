"""Chooses the form of the key that encrypts for each member, if the key has several (`MetallbKey`).

Most members know only one form.  A member can decrypt the form in which it encrypts itself.  So it gets its
own form, and until it is known, each packet once in each full-length form.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from memberlist.wire.messages import Address

DOUBT: Final = 60.0
"""Seconds for which a member gets both forms after its form has changed.  Any host can repeat a recorded
packet with the address of another member.  This must not silence that member."""
MAX_PEERS: Final = 16384
"""Largest number of addresses whose form is stored."""
FIRST: Final = (0,)
ALL: Final = (0, 1)
SHORT: Final = 2
"""The form of MetalLB 0.13.  It is weaker, so a member gets it only if it uses it and knows no other."""


class PeerForms:
    """Remembers which form of the gossip key each member uses, to encrypt for it in that form."""

    def __init__(self) -> None:
        self._last: dict[Address, int] = {}
        """The form of the last message from each address."""
        self._doubtful: dict[Address, float] = {}
        """Addresses that have changed their form, and the time until which they get both."""
        self._versatile: set[Address] = set()
        """The addresses of members that can decrypt all forms."""

    def heard(self, peer: Address, form: int, now: float) -> None:
        """Remember that a message from this address was encrypted in this form."""
        last = self._last.get(peer)
        if last == form or (last is None and len(self._last) >= MAX_PEERS):
            return
        self._last[peer] = form
        if last is not None:
            self._doubtful[peer] = now + DOUBT

    def set_member(self, peer: Address, *, versatile: bool) -> None:
        """Handle the news that a member at this address has started or has other abilities.

        `versatile`: True if it can decrypt all forms.
        """
        if versatile:
            self._versatile.add(peer)
        elif peer in self._versatile:
            self._versatile.discard(peer)
            self.forget(peer)

    def forget(self, peer: Address) -> None:
        """Forget the form of this address, because another program may have started there."""
        self._last.pop(peer, None)
        self._doubtful.pop(peer, None)

    def knows(self, peer: Address) -> bool:
        return peer in self._last

    def last(self, peer: Address) -> int:
        """Return the form of the last message from this address.  Before the first one, return 0."""
        return self._last.get(peer, 0)

    def choose(self, peer: Address, now: float) -> Sequence[int]:
        """Return the forms in which to send a packet to this address."""
        last = self._last.get(peer)
        if peer in self._versatile:
            return (last,) if last and last != SHORT else FIRST
        if last is None or now < self._doubtful.get(peer, now):
            return (*ALL, SHORT) if last == SHORT else ALL
        return (last,) if last else FIRST
