"""Tests reading addresses from the kernel, and choosing next hops from them.

`next_hops(local, host_addresses, present)` returns the next hop of each family for a session from `local`;
`present` has those in use.  `session_next_hops(local, configured, capabilities, over_ipv6=...)` then applies
the settings and the peer's capabilities.
"""

from __future__ import annotations

import ipaddress
from dataclasses import replace

from bgp_lite.adj_rib_out import session_next_hops
from bgp_lite.host.addresses import AddressSeen, Ip, addresses, next_hops
from bgp_lite.prefix import Family
from bgp_lite.wire.messages import Capabilities

IPV4, IPV6 = ipaddress.ip_address("10.9.0.2"), ipaddress.ip_address("fd09::2")
LINK_LOCAL = ipaddress.ip_address("fe80::2")
DEPRECATED, PERMANENT, LINK_SCOPE = 0x20, 0x80, 253


def on_interface(ip: Ip, *, index: int = 2, preferred: bool = True) -> AddressSeen:
    """Return an address.  It is not `preferred` if temporary, deprecated, tentative or secondary."""
    flags = PERMANENT if preferred else PERMANENT | DEPRECATED
    return AddressSeen(index, ip.packed, flags, 24, scope=LINK_SCOPE if ip.is_link_local else 0)


def test_the_kernel_lists_the_loopback_address() -> None:
    loopback = ipaddress.ip_address("127.0.0.1")
    (found,) = [each for each in addresses() if each.ip == loopback]
    # `universal` means global scope.
    assert (found.index, found.prefix, found.universal, found.preferred) == (1, 8, False, True)
    assert found.flags & PERMANENT


def test_the_other_family_is_taken_from_the_same_interface() -> None:
    elsewhere = on_interface(ipaddress.ip_address("2001:db8::1"), index=3)
    host_addresses = [elsewhere, on_interface(LINK_LOCAL), on_interface(IPV4), on_interface(IPV6)]
    both = {Family.IPV4: IPV4.packed, Family.IPV6: IPV6.packed}
    assert next_hops(IPV4, host_addresses) == next_hops(IPV6, host_addresses) == both
    assert next_hops(IPV4, [on_interface(IPV4), on_interface(LINK_LOCAL), elsewhere]) == {
        Family.IPV4: IPV4.packed
    }
    assert next_hops(IPV4, []) == {Family.IPV4: IPV4.packed}


def test_temporary_addresses_are_not_next_hops() -> None:
    temporary = on_interface(ipaddress.ip_address("fd09::aaaa"), preferred=False)
    assert next_hops(IPV4, [on_interface(IPV4), temporary, on_interface(IPV6)])[Family.IPV6] == IPV6.packed
    assert Family.IPV6 not in next_hops(IPV4, [on_interface(IPV4), temporary])
    # An address from a router advertisement (SLAAC) can expire, so a configured one is better.
    advertised = replace(on_interface(ipaddress.ip_address("fd09::bbbb")), flags=0)
    assert next_hops(IPV4, [on_interface(IPV4), advertised, on_interface(IPV6)])[Family.IPV6] == IPV6.packed
    assert next_hops(IPV4, [on_interface(IPV4), advertised])[Family.IPV6] == advertised.ip.packed, (
        "better than none"
    )
    secondary = on_interface(IPV4, preferred=False)
    assert next_hops(IPV6, [on_interface(IPV6), secondary])[Family.IPV4] == IPV4.packed, (
        "a secondary IPv4 address is usable"
    )


def test_a_deprecated_next_hop_stays_until_there_is_a_better_one() -> None:
    old, new = (
        on_interface(IPV6, preferred=False),
        on_interface(ipaddress.ip_address("fd10::2"), preferred=False),
    )
    present = {Family.IPV6: IPV6.packed}
    host_addresses = [on_interface(IPV4), old, new]
    assert Family.IPV6 not in next_hops(IPV4, host_addresses)
    assert next_hops(IPV4, host_addresses, present)[Family.IPV6] == IPV6.packed, (
        "the new one is still tentative"
    )
    assert (
        next_hops(IPV4, [on_interface(IPV4), old, on_interface(new.ip)], present)[Family.IPV6]
        == new.ip.packed
    )
    first = on_interface(ipaddress.ip_address("fd01::2"))
    assert (
        next_hops(IPV4, [on_interface(IPV4), first, on_interface(IPV6)], present)[Family.IPV6] == IPV6.packed
    ), "an equally good one does not replace it"


BOTH = {Family.IPV4: IPV4.packed, Family.IPV6: IPV6.packed}
PLAIN, EXTENDED_NEXT_HOP = Capabilities(), Capabilities(extended_next_hop=True)


def test_ipv4_routes_over_ipv6_have_an_ipv6_next_hop_if_the_peer_supports_it() -> None:
    assert session_next_hops(BOTH, {}, PLAIN, over_ipv6=False) == BOTH
    assert session_next_hops(BOTH, {}, EXTENDED_NEXT_HOP, over_ipv6=False) == BOTH, (
        "the session runs over IPv4"
    )
    assert session_next_hops(BOTH, {}, PLAIN, over_ipv6=True) == BOTH, "RFC 8950 was not agreed on"
    six = {Family.IPV4: IPV6.packed, Family.IPV6: IPV6.packed}
    assert session_next_hops(BOTH, {}, EXTENDED_NEXT_HOP, over_ipv6=True) == six


def test_a_link_local_next_hop_is_repeated_unless_the_peer_accepts_one_address() -> None:
    local = {Family.IPV6: LINK_LOCAL.packed}
    twice = LINK_LOCAL.packed * 2  # other peers expect a global and a link-local address
    assert session_next_hops(local, {}, PLAIN, over_ipv6=True) == {Family.IPV6: twice}
    assert session_next_hops(local, {}, EXTENDED_NEXT_HOP, over_ipv6=True) == dict.fromkeys(Family, twice)
    one = Capabilities(extended_next_hop=True, link_local_next_hop=True)
    assert session_next_hops(local, {}, one, over_ipv6=True) == dict.fromkeys(Family, LINK_LOCAL.packed)


def test_a_configured_next_hop_is_used_if_the_peer_supports_it() -> None:
    configured = {Family.IPV4: IPV6.packed}
    assert session_next_hops(BOTH, configured, PLAIN, over_ipv6=False) == BOTH
    assert session_next_hops(BOTH, configured, EXTENDED_NEXT_HOP, over_ipv6=False)[Family.IPV4] == IPV6.packed
