"""Tests whether an interface's addresses and on-link route make a /64 an advertised or a static prefix.

`refreshed` has each advertised prefix, and when its address was renewed, or else its route first seen.
"""

from ipaddress import IPv6Network

import pytest

from speaker.features.lan_prefix.evidence import InterfaceAddress, OnLinkRoute, find_prefixes

GLOBAL, UNIQUE_LOCAL, LINK_LOCAL = map(IPv6Network, ("2001:db8::/64", "fd00::/64", "fe80::/64"))
ADDRESS_TIME, ROUTE_TIME = 20.0, 10.0
SLAAC = InterfaceAddress(GLOBAL, 64, is_preferred=True, is_permanent=False, updated_at=ADDRESS_TIME)
STATIC = SLAAC._replace(is_permanent=True)  # also NetworkManager's SLAAC with an infinite lifetime
DEPRECATED = SLAAC._replace(is_preferred=False)
DHCPV6 = SLAAC._replace(length=128)
OF_MANAGER = OnLinkRoute(is_marked_ra=True, since=ROUTE_TIME)  # a network manager sets `proto ra`
OF_KERNEL = OnLinkRoute(is_marked_ra=False, since=ROUTE_TIME)  # from an RA, or from a static /64 address


@pytest.mark.parametrize(
    ("addresses", "route", "refreshed_at", "is_static"),
    [
        pytest.param([SLAAC], None, ADDRESS_TIME, False, id="SLAAC"),
        pytest.param([STATIC], OF_MANAGER, ADDRESS_TIME, False, id="SLAAC with an infinite lifetime"),
        pytest.param([DHCPV6], OF_KERNEL, ADDRESS_TIME, False, id="DHCPv6"),
        pytest.param([], OF_KERNEL, ROUTE_TIME, False, id="only a route"),
        pytest.param([STATIC], OF_KERNEL, None, True, id="static"),
        pytest.param([STATIC, DEPRECATED], None, None, True, id="static, and no longer advertised"),
        pytest.param([DEPRECATED], OF_MANAGER, None, False, id="deprecated"),
        pytest.param([DHCPV6], None, None, False, id="DHCPv6 without a route"),
        pytest.param([STATIC._replace(prefix=UNIQUE_LOCAL)], None, None, False, id="static, but not global"),
        pytest.param([SLAAC._replace(prefix=LINK_LOCAL)], None, None, False, id="link-local"),
    ],
)
def test_each_trace_of_an_advertisement_gives_its_prefix(addresses, route, refreshed_at, is_static):
    prefixes = find_prefixes(addresses, {GLOBAL: route} if route else {})
    assert prefixes.refreshed == ({GLOBAL: refreshed_at} if refreshed_at else {})
    assert prefixes.static == ({GLOBAL} if is_static else set())
