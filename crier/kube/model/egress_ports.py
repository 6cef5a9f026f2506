"""The format in which each node's Lease lists its source ports for egress SNAT.

With egress, the pods of a Service connect out from the Service's address, on whichever node they run.  Two
nodes must not use the same source port then, so each node *claims* blocks of 256 ports.  It first lists a
block as *requested*, so that other nodes see the request.  Later it lists the block as *held*, and uses the
ports (`speaker/features/egress/ports.py`).

The annotation has `ADDRESS=SERIAL/HELD/REQUESTED` for each address, separated by commas.  The last two are
hexadecimal bitmasks, whose bit n stands for the ports 256 n to 256 n + 255.  So `192.0.2.10=7/30/40` says
that the node holds the blocks 4 and 5 (ports 1024 to 1535), and requests block 6.  Bit 256 is `CATCH_ALL`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias

from crier.kube.model.addresses import Address, parse_address

Blocks: TypeAlias = int
"""A set of blocks of ports, with one bit for each."""

PORTS_IN_BLOCK: Final = 256
BLOCK_COUNT: Final = 256
CATCH_ALL: Final[Blocks] = 1 << BLOCK_COUNT
"""The bit for all blocks that no other node has.  A node holds it while it alone sends from the address, so
that SNAT can preserve the pods' source ports.
"""
MAX_ADDRESSES: Final = 256
"""Limit for the addresses of one node."""
MAX_SERIAL: Final = 10**15 - 1
_ENTRY: Final = re.compile(r"([0-9a-f:.]{1,45})=([0-9]{1,15})/(1?[0-9a-f]{1,64})/(1?[0-9a-f]{1,64})")


class Claim(NamedTuple):
    """One node's port blocks for one address.  An empty claim says that its pods need ports."""

    serial: int = 0
    """Each request raises it above all other nodes' serials.  If two nodes hold a block, the higher wins."""
    held: Blocks = 0
    requested: Blocks = 0
    """The blocks that the node will hold, unless another node has requested them first."""


def format_claims(claims: Mapping[Address, Claim]) -> str:
    entries = (
        f"{address}={each.serial}/{each.held:x}/{each.requested:x}" for address, each in claims.items()
    )
    return ",".join(sorted(entries))


def parse_claims(text: str) -> dict[Address, Claim]:
    """Return the claims in an annotation.  Ignore invalid entries."""
    claims = {}
    for entry in text.split(",", MAX_ADDRESSES)[:MAX_ADDRESSES]:
        if match := _ENTRY.fullmatch(entry):
            address, serial, held, requested = match.groups()
            with suppress(ValueError):
                claims[parse_address(address)] = Claim(int(serial), int(held, 16), int(requested, 16))
    return claims


def list_blocks(blocks: Blocks) -> Iterator[int]:
    """Yield the numbers of the blocks, from the lowest on, without `CATCH_ALL`."""
    blocks &= CATCH_ALL - 1
    while blocks:
        # This isolates the lowest bit that is set.
        lowest = blocks & -blocks
        yield lowest.bit_length() - 1
        blocks ^= lowest
