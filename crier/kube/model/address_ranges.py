"""Parses the entries of `spec.addresses` in IPAddressPools, and finds those that overlap.

Two kinds of entries stand for addresses from the LAN: `::200-::250` for these last 64 bits (the *suffix*) in
the LAN's IPv6 prefix, and `0.0.0.0/32` for DHCP leases.
"""

from __future__ import annotations

import bisect
import itertools
import re
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network, summarize_address_range
from typing import Final

from crier.kube.model.addresses import Address, Network, parse_address
from crier.kube.model.errors import MAX_SHOWN, Problem, quote

FORMS: Final = "must be ADDRESS/BITS or FIRST-LAST"
PREFIX_LENGTH: Final = 64
"""Length of a LAN's IPv6 prefix in bits.  The other 64 bits of an address are its *suffix*."""
SUFFIX_MASK: Final = (1 << 64) - 1
DHCP_ENTRY: Final = "0.0.0.0/32"
"""The entry that stands for addresses from the LAN's DHCP server, as in kube-vip."""


def is_suffix(address: Address) -> bool:
    """Return True for an address like `::200`, which stands for that suffix in the LAN's IPv6 prefix."""
    return address.version == 6 and int(address) <= SUFFIX_MASK


def is_suffix_entry(text: str) -> bool:
    """Return True for a valid entry of `spec.addresses` that has only suffixes, such as `::200-::250`."""
    if not text.lstrip().startswith((":", "0")):  # saves parsing ordinary entries
        return False
    try:
        return is_suffix(_parse_entry(text)[-1].broadcast_address)
    except ValueError:
        return False


def parse_networks(text: str) -> tuple[Network, ...]:
    """Parse an entry of `spec.addresses`, such as `192.0.2.0/24` or `192.0.2.1-192.0.2.9`.

    Return a network, or all networks that the range consists of. Raises ValueError for any other text. The
    error names an entry that was probably meant, if there is one.
    """
    try:
        return _parse_entry(text)
    except ValueError as problem:
        if text.strip().lower() == "dhcp":
            raise ValueError(f"{problem}; write {DHCP_ENTRY} for addresses from a DHCP server") from None
        if (meant := _guess(text)) and meant != text:
            raise ValueError(f"{problem}; write {meant} if you mean that") from None
        raise


def _parse_entry(text: str) -> tuple[Network, ...]:
    if "-" not in text:
        return (_parse_cidr(text),)
    first, _, last = text.partition("-")
    range_text = f"invalid IP range {quote(text)}"
    try:
        start = parse_address(first.strip())
    except ValueError:
        raise ValueError(f"{range_text}: invalid start IP {quote(first.strip())}: {FORMS}") from None
    try:
        end = parse_address(last.strip())
    except ValueError:
        raise ValueError(f"{range_text}: invalid end IP {quote(last.strip())}: {FORMS}") from None
    if start.version != end.version:
        raise ValueError(f"{range_text}: start IP and end IP are of different families")
    if int(start) > int(end):
        raise ValueError(f"{range_text}: start IP {start} is after the end IP {end}")
    return tuple(summarize_address_range(start, end))


def _parse_cidr(text: str) -> Network:
    address, slash, bits = text.partition("/")
    # Check the format first, because ip_network() also accepts an address alone or with a netmask.
    if not slash or not (bits.isascii() and bits.isdigit()) or "%" in address:
        raise ValueError(f"invalid CIDR {quote(text)}: {FORMS}")
    try:
        network = ip_network(text, strict=False)
    except ValueError:
        raise ValueError(f"invalid CIDR {quote(text)}: {FORMS}") from None
    # An IPv4-mapped network (in ::ffff:0:0/96) becomes the IPv4 network.
    if isinstance(network, IPv6Network) and network.prefixlen >= 96:
        mapped = network.network_address.ipv4_mapped
        return IPv4Network((mapped, network.prefixlen - 96)) if mapped is not None else network
    return network


_DASHES: Final = str.maketrans(dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2015\u2212", "-"))
_NOT_IN_ENTRIES: Final = re.compile(r"[^0-9A-Fa-f:./-]+")
_LEADING_ZEROS: Final = re.compile(r"(?<![0-9A-Fa-f:])0+(?=[0-9])")


def _guess(text: str) -> str:
    """Return the valid entry that is closest to an invalid one, or "" if there is none."""
    if len(text) > MAX_SHOWN:
        return ""
    # Undo the usual mistakes of copied text: typographic dashes, stray characters, leading zeros.
    plain = _NOT_IN_ENTRIES.sub("", text.translate(_DASHES))
    first, dash, last = (_LEADING_ZEROS.sub("", part) for part in plain.partition("-"))
    start, end = first.partition("/")[0], last.partition("/")[0]
    # Complete a short range such as 192.0.2.10-20.
    if dash and last.isdigit() and "." in start:
        end = f"{start.rpartition('.')[0]}.{last}"
    if not dash:
        address, _, netmask = first.partition("/")
        bits = netmask or ("128" if ":" in address else "32")
        try:
            return str(ip_network(f"{address}/{bits}", strict=False))
        except ValueError:
            return ""
    for guess in (f"{start}-{end}", f"{end}-{start}"):
        with suppress(ValueError):
            _parse_entry(guess)
            return guess
    return ""


class ClaimedAddresses:
    """The addresses that belong to a pool already, as ranges that do not overlap."""

    def __init__(self) -> None:
        self._starts: dict[int, list[int]] = {4: [], 6: []}
        """The first address of each claimed range as a number, sorted, by IP version."""
        self._ranges: dict[int, list[tuple[int, Network, str]]] = {4: [], 6: []}
        """For each start: the last address, and the network and the pool that have claimed the range."""

    def add(self, network: Network, pool: str, problems: list[Problem]) -> Iterable[Network]:
        """Claim a network for a pool. Return its parts that no other network has.

        If there is another network, append an error to `problems`.
        """
        starts, ranges = self._starts[network.version], self._ranges[network.version]
        first, last = int(network.network_address), int(network.broadcast_address)
        # Find the first claimed range that does not end before this network.
        at = max(bisect.bisect_right(starts, first) - 1, 0)
        if at < len(ranges) and ranges[at][0] < first:
            at += 1
        if at == len(ranges) or starts[at] > last:
            starts.insert(at, first)
            ranges.insert(at, (last, network, pool))
            return (network,)
        _, claimed_network, owner = ranges[at]
        overlap = f'overlaps with already defined CIDR "{claimed_network}" in pool "{owner}"'
        problems.append(Problem(pool, f'spec.addresses: CIDR "{network}" in pool "{pool}" {overlap}', owner))
        # Collect the gaps between the claimed ranges within this network, and claim only those.
        free: list[tuple[int, int]] = []
        while at < len(ranges) and starts[at] <= last:
            if first < starts[at]:
                free.append((first, starts[at] - 1))
            first = ranges[at][0] + 1
            at += 1
        if first <= last:
            free.append((first, last))
        for start, end in free:
            at = bisect.bisect_right(starts, start)
            starts.insert(at, start)
            ranges.insert(at, (end, network, pool))
        address = IPv4Address if network.version == 4 else IPv6Address
        return itertools.chain.from_iterable(
            summarize_address_range(address(start), address(end)) for start, end in free
        )
