"""The source ports that a node has for each address from which its pods send.  They are in its Lease.

The annotation has `ADDRESS=SERIAL/HELD/ASKED` for each address, separated by commas.  The last two are
hexadecimal numbers.  Their bit n stands for the ports 256 n to 256 n + 255, and bit 256 for `REST`.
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
REST: Final[Blocks] = 1 << BLOCK_COUNT
"""Stands for all blocks that no other node has."""
MAX_ADDRESSES: Final = 256
"""Limit for the addresses of one node."""
MAX_SERIAL: Final = 10**15 - 1
_ENTRY: Final = re.compile(r"([0-9a-f:.]{1,45})=([0-9]{1,15})/(1?[0-9a-f]{1,64})/(1?[0-9a-f]{1,64})")


class Claim(NamedTuple):
    """One node's ports of one address.  Even an empty claim says that it has pods that need ports."""

    serial: int = 0
    """Each question raises it above those of all other nodes.  Of two holders, the higher one wins."""
    held: Blocks = 0
    asked: Blocks = 0
    """The blocks that the node will hold, unless another one has been quicker."""


def format_claims(claims: Mapping[Address, Claim]) -> str:
    entries = (f"{address}={each.serial}/{each.held:x}/{each.asked:x}" for address, each in claims.items())
    return ",".join(sorted(entries))


def parse_claims(text: str) -> dict[Address, Claim]:
    """Return the claims in an annotation.  Ignore invalid entries."""
    claims = {}
    for entry in text.split(",", MAX_ADDRESSES)[:MAX_ADDRESSES]:
        if found := _ENTRY.fullmatch(entry):
            with suppress(ValueError):
                claims[parse_address(found[1])] = Claim(int(found[2]), int(found[3], 16), int(found[4], 16))
    return claims


def list_blocks(blocks: Blocks) -> Iterator[int]:
    """Yield the numbers of the blocks, from the lowest on, without `REST`."""
    blocks &= REST - 1
    while blocks:
        lowest = blocks & -blocks
        yield lowest.bit_length() - 1
        blocks ^= lowest
