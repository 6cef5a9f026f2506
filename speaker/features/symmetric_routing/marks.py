"""Divides the bits of `--return-path-mask`.  The two lowest say how to route, the others by which gateway."""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple


class Routing(IntEnum):
    """In the mark of a packet."""

    GATEWAY = 0
    """By the gateway's table, unless the packet has come from that network.  Then only rp_filter uses it."""
    MAIN_FIRST = 1
    """By the main table, in which the gateway replaces the default route."""
    HAIRPIN = 2
    """By the gateway's table, although the packet has come from that network: from a pod of another node."""


class Flow(IntEnum):
    """In the mark of a conntrack entry."""

    ASYMMETRIC = 0
    """The main table would send the replies out of another interface."""
    SYMMETRIC = 1
    """It has the right interface, and may know a second router there."""
    EGRESS = 2


class Marks(NamedTuple):
    """Encodes a gateway's number and a routing mode in the bits of `mask`, for fwmark and conntrack mark."""

    mask: int

    @property
    def gateway_mask(self) -> int:
        return self.mask & ~self.encode(0, 0b11)

    @property
    def max_gateways(self) -> int:
        """For each IP version."""
        return self.mask // self.encode(1)

    def list_bits(self, number: int) -> int:
        """Return the bits that the marks of one gateway can have."""
        return self.encode(number, 0b11)

    def encode(self, number: int, kind: int = 0) -> int:
        """`number`: that of the gateway, from 1 on."""
        lowest_bit = self.mask & -self.mask
        return (number << 2 | kind) * lowest_bit
