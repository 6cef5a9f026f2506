"""Says who has sent an ARP or NDP frame about a VIP: another speaker, or a foreign host.

`MacTable` identifies the sender by its MAC address.  With a speaker, gossip settles which of the two keeps
the VIP.  A foreign host is reported as an address conflict.
"""

from __future__ import annotations

from msgspec import Struct


class Sender(Struct, frozen=True):
    """The sender of an ARP or neighbor message about a VIP.  Any host can forge these messages."""

    mac: str = ""
    speaker: str | None = None
    """Name of the speaker that uses this MAC address; None if it is not known."""
    certain: bool = True
    """False if the sender may be a speaker without known MAC address, such as one of MetalLB's."""

    @property
    def is_other_host(self) -> bool:
        """True if the sender is certainly not a speaker."""
        return self.speaker is None and self.certain

    @property
    def name(self) -> str:
        return self.speaker or self.mac
