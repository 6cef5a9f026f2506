"""Parses the values of annotations, for the table in `annotations.py`.

A parser raises ValueError with a text for the user, which says what is wrong or what to write.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from crier.kube.model.addresses import parse_address
from crier.kube.model.errors import quote

MAX_LEASES: Final = 250
"""Limit for the DHCP leases of all pools together.  One annotation lists them."""
ALL_ADDRESSES: Final = "*"
"""In the drain annotation, stands for all VIPs."""
MAX_DRAINED: Final = 4096
"""Limit for the addresses in one drain annotation."""


def switch(suggestion: str) -> Callable[[str], bool]:
    """Return a parser of "true" and "false".  `suggestion` is the one that differs from the default."""

    def parse(text: str) -> bool:
        word = text.strip().lower()
        if word not in ("true", "false"):
            raise ValueError(f'write "{suggestion}"')
        return word == "true"

    return parse


def parse_sharing(text: str) -> bool:
    """Parse a switch that may also be blank, which means "true"."""
    word = text.strip().lower()
    if word not in ("", "true", "false"):
        raise ValueError(f'{quote(text)} must be "true" or "false"')
    return word != "false"


def parse_node_name(text: str) -> str:
    if not re.fullmatch(r"[a-z0-9]([-.a-z0-9]*[a-z0-9])?", text):
        raise ValueError("write the name of one node")
    return text


def parse_lease_limit(text: str) -> int:
    if len(text) > 3 or not text.isdecimal() or int(text) > MAX_LEASES:
        raise ValueError(f"{quote(text)} is not in 0..{MAX_LEASES}")
    return int(text)


def parse_whole_drain(text: str) -> frozenset[str]:
    addresses, fault = parse_drain(text)
    if fault or not addresses:
        raise ValueError(f'{fault or "it names no address"}: write "*", or IP addresses')
    return addresses


def parse_drain(text: str) -> tuple[frozenset[str], str]:
    """Return the valid addresses in a drain annotation, and an error text about invalid entries, or ""."""
    entries = [entry for part in text.split(",", MAX_DRAINED) if (entry := part.strip())]
    if ALL_ADDRESSES in entries:
        return frozenset({ALL_ADDRESSES}), ""
    addresses: set[str] = set()
    bad: list[str] = []
    for entry in entries[:MAX_DRAINED]:
        try:
            addresses.add(str(parse_address(entry)))
        except ValueError:
            bad.append(entry)
    problems = [f"{bad[0][:64]!r} is not an address"] if bad else []
    if len(bad) > 1:
        problems.append(f"nor are {len(bad) - 1} more")
    if len(entries) > MAX_DRAINED:
        problems.append(f"more than {MAX_DRAINED} addresses")
    return frozenset(addresses), ", ".join(problems)
