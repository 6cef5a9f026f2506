"""Tests reading addresses from the kernel, and choosing next hops from them."""

from __future__ import annotations

import ipaddress
from dataclasses import replace

from bgp_lite.adj_rib_out import session_next_hops
from bgp_lite.host.addresses import Address, Ip, addresses, next_hops
from bgp_lite.prefix import Family
from bgp_lite.wire.messages import Capabilities

FOUR, SIX = ipaddress.ip_address("10.9.0.2"), ipaddress.ip_address("fd09::2")
LINK = ipaddress.ip_address("fe80::2")


def of(ip: Ip, *, index: int = 2, preferred: bool = True) -> Address:
    return Address(index, ip, 24, universal=not ip.is_link_local, preferred=preferred)


def test_the_kernel_lists_the_loopback_address() -> None:
    loopback = ipaddress.ip_address("127.0.0.1")
    (found,) = [each for each in addresses() if each.ip == loopback]
    assert (found.index, found.prefix_length, found.universal, found.preferred) == (1, 8, False, True)
    assert found.permanent


def test_the_other_family_is_taken_from_the_same_interface() -> None:
    elsewhere = of(ipaddress.ip_address("2001:db8::1"), index=3)
    known = [elsewhere, of(LINK), of(FOUR), of(SIX)]
    both = {Family.IPV4: FOUR.packed, Family.IPV6: SIX.packed}
    assert next_hops(FOUR, known) == next_hops(SIX, known) == both
    assert next_hops(FOUR, [of(FOUR), of(LINK), elsewhere]) == {Family.IPV4: FOUR.packed}
    assert next_hops(FOUR, []) == {Family.IPV4: FOUR.packed}


def test_temporary_addresses_are_not_next_hops() -> None:
    temporary = of(ipaddress.ip_address("fd09::aaaa"), preferred=False)
    assert next_hops(FOUR, [of(FOUR), temporary, of(SIX)])[Family.IPV6] == SIX.packed
    assert Family.IPV6 not in next_hops(FOUR, [of(FOUR), temporary])
    advertised = replace(of(ipaddress.ip_address("fd09::bbbb")), permanent=False)
    assert next_hops(FOUR, [of(FOUR), advertised, of(SIX)])[Family.IPV6] == SIX.packed
    assert next_hops(FOUR, [of(FOUR), advertised])[Family.IPV6] == advertised.ip.packed, "better than none"
    secondary = of(FOUR, preferred=False)
    assert next_hops(SIX, [of(SIX), secondary])[Family.IPV4] == FOUR.packed, "as good as any of IPv4"


def test_a_next_hop_stays_until_there_is_a_better_one() -> None:
    old, new = of(SIX, preferred=False), of(ipaddress.ip_address("fd10::2"), preferred=False)
    present = {Family.IPV6: SIX.packed}
    known = [of(FOUR), old, new]
    assert Family.IPV6 not in next_hops(FOUR, known)
    assert next_hops(FOUR, known, present)[Family.IPV6] == SIX.packed, "the new one is still tentative"
    assert (
        next_hops(FOUR, [of(FOUR), old, replace(new, preferred=True)], present)[Family.IPV6] == new.ip.packed
    )
    first = of(ipaddress.ip_address("fd01::2"))
    assert next_hops(FOUR, [of(FOUR), first, of(SIX)], present)[Family.IPV6] == SIX.packed, "as good"


BOTH = {Family.IPV4: FOUR.packed, Family.IPV6: SIX.packed}
PLAIN, EXTENDED = Capabilities(), Capabilities(extended_next_hop=True)


def test_ipv4_routes_over_ipv6_have_an_ipv6_next_hop_if_the_peer_supports_it() -> None:
    assert session_next_hops(BOTH, {}, PLAIN, six=False) == BOTH
    assert session_next_hops(BOTH, {}, EXTENDED, six=False) == BOTH, "IPv4 is what the session is over"
    assert session_next_hops(BOTH, {}, PLAIN, six=True) == BOTH, "RFC 8950 was not agreed on"
    six = {Family.IPV4: SIX.packed, Family.IPV6: SIX.packed}
    assert session_next_hops(BOTH, {}, EXTENDED, six=True) == six


def test_a_link_local_next_hop_is_repeated_unless_the_peer_accepts_one_address() -> None:
    local = {Family.IPV6: LINK.packed}
    twice = LINK.packed * 2
    assert session_next_hops(local, {}, PLAIN, six=True) == {Family.IPV6: twice}
    assert session_next_hops(local, {}, EXTENDED, six=True) == dict.fromkeys(Family, twice)
    one = Capabilities(extended_next_hop=True, link_local_next_hop=True)
    assert session_next_hops(local, {}, one, six=True) == dict.fromkeys(Family, LINK.packed)


def test_a_configured_next_hop_is_used_if_the_peer_supports_it() -> None:
    configured = {Family.IPV4: SIX.packed}
    assert session_next_hops(BOTH, configured, PLAIN, six=False) == BOTH
    assert session_next_hops(BOTH, configured, EXTENDED, six=False)[Family.IPV4] == SIX.packed
