"""Chooses the form of the gossip key with which to encrypt for each peer.

MetalLB's versions derive different AES keys from the same secret.  These are the key's *forms*, numbered as
in `MetallbKey`: 0 for MetalLB 0.14 to 0.16.1, 1 for later versions, and 2 for 0.13.

Most peers know only one form: the one in which they encrypt themselves.  So a peer gets the form of its last
message.  Until it has sent one, it gets each packet twice, in forms 0 and 1.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from memberlist.wire.messages import Address

FORM_CHANGE_GRACE_PERIOD: Final = 60.0
"""Seconds for which a member gets forms 0 and 1 after its form has changed.  Any host can repeat a recorded
packet with the address of another member.  This must not silence that member."""
MAX_PEERS: Final = 16384
"""Largest number of addresses whose form is stored."""
FIRST: Final = (0,)
ALL: Final = (0, 1)
"""Both AES-256 forms."""
SHORT: Final = 2
"""The form of MetalLB 0.13.  It is weaker, so a member gets it only if it uses it and knows no other."""


class PeerForms:
    """Remembers which form of the gossip key each member uses, to encrypt for it in that form."""

    def __init__(self) -> None:
        self._last_form: dict[Address, int] = {}
        """The form of the last message from each address."""
        self._all_forms_until: dict[Address, float] = {}
        """Addresses that have changed their form, and the time until which they get both."""
        self._multi_form_members: set[Address] = set()
        """The addresses of members whose metadata says that they can decrypt both forms 0 and 1."""

    def record(self, peer: Address, form: int, now: float) -> None:
        """Remember that a message from this address was encrypted in this form."""
        last = self._last_form.get(peer)
        if last == form or (last is None and len(self._last_form) >= MAX_PEERS):
            return
        self._last_form[peer] = form
        if last is not None:
            self._all_forms_until[peer] = now + FORM_CHANGE_GRACE_PERIOD

    def set_member(self, peer: Address, *, decrypts_all_forms: bool) -> None:
        """Record whether the member that has joined or changed at this address can decrypt all forms."""
        if decrypts_all_forms:
            self._multi_form_members.add(peer)
        elif peer in self._multi_form_members:
            self.forget(peer)

    def forget(self, peer: Address) -> None:
        """Forget the form of this address, because another program may have started there."""
        self._multi_form_members.discard(peer)
        self._last_form.pop(peer, None)
        self._all_forms_until.pop(peer, None)

    def knows(self, peer: Address) -> bool:
        return peer in self._last_form

    def last(self, peer: Address) -> int:
        """Return the form of the last message from this address.  Before the first one, return 0."""
        return self._last_form.get(peer, 0)

    def choose(self, peer: Address, now: float) -> Sequence[int]:
        """Return the forms in which to send a packet to this address."""
        last = self._last_form.get(peer)
        if peer in self._multi_form_members:
            # Such a member needs only one packet: in its own form, unless that is unknown or the weak one.
            return (last,) if last and last != SHORT else FIRST
        # The form is unknown, or has just changed, so send each form that the peer may need.
        if last is None or now < self._all_forms_until.get(peer, now):
            return (*ALL, SHORT) if last == SHORT else ALL
        # The peer gets only its own form.
        return (last,) if last else FIRST
