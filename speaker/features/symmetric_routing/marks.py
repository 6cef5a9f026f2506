"""The layout of the fwmarks and conntrack marks that send a flow by the gateway of its VIP's pool.

With `crier.dev/gateways` (*symmetric routing*), each gateway has a number and a routing table, which a
routing rule selects by the packet's fwmark.

The marks use only the bits of `--return-path-mask`.  The two lowest of these bits hold a `RoutingMode` in a
packet's mark, and a `FlowKind` in a conntrack mark.  The higher bits hold the gateway's number.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple


class RoutingMode(IntEnum):
    """How a marked packet is routed."""

    GATEWAY = 0
    """By the gateway's routing table.  But a request that has arrived from the gateway's network is routed
    as usual, to its pod.  Its mark only makes rp_filter look up the way back in the gateway's table.
    """
    MAIN_FIRST = 1
    """By the main table, in which the gateway replaces the default route."""
    HAIRPIN = 2
    """By the gateway's table, although the packet has arrived from that network: it is the reply of a pod on
    another node.
    """


class FlowKind(IntEnum):
    """Why a connection belongs to a gateway."""

    ASYMMETRIC = 0
    """A client's connection whose replies the main table would send out of another interface."""
    SYMMETRIC = 1
    """A client's connection for which the main table has the right interface.  Replies get `MAIN_FIRST`."""
    EGRESS = 2
    """A pod's connection that egress SNAT has given an address of the gateway's pool."""


class Marks(NamedTuple):
    """Encodes a gateway's number and a routing mode in the bits of `mask`, for fwmark and conntrack mark."""

    mask: int

    @property
    def gateway_mask(self) -> int:
        """The bits that hold the gateway's number."""
        return self.mask & ~self.encode(0, 0b11)

    @property
    def max_gateways(self) -> int:
        """The largest number of gateways of each IP version."""
        return self.mask // self.encode(1)

    def bits_of_gateway(self, number: int) -> int:
        """Return the bits that the marks of one gateway can have."""
        return self.encode(number, 0b11)

    def encode(self, number: int, kind: int = 0) -> int:
        """Return the mark for a gateway's number, from 1 on, and a `RoutingMode` or `FlowKind`."""
        lowest_bit = self.mask & -self.mask
        # The multiplication shifts the value to the position of the mask.
        return (number << 2 | kind) * lowest_bit
