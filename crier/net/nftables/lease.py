"""Lets the rules of a table end by themselves, if the program that has written them crashes or hangs.

The table has a set whose elements expire.  A rule that begins with `IS_VALID` then matches no packet.
"""

from __future__ import annotations

from typing import Final

from crier.net.nftables import expressions as nft
from crier.net.nftables.ruleset import Element, Set, SetFlag, SetType, Table

NAME: Final = "lease"
ELEMENTS: Final = frozenset(Element(bytes([family.nfproto])) for family in nft.FAMILIES.values())
IS_VALID: Final = nft.meta(nft.Meta.NFPROTO) + nft.in_set(NAME)


def make_set(seconds: int) -> Set:
    return Set(SetType(nft.TYPE_NFPROTO, 1, SetFlag.TIMEOUT, seconds), ELEMENTS)


def renew(table: Table) -> Table:
    """Return a copy of the table whose write starts the lease's time again."""
    return table._replace(sets={**table.sets, NAME: table.sets[NAME]._replace(version=object())})
