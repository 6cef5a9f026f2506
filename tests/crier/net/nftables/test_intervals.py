"""An interval set contains exactly the addresses of its networks, as the kernel looks them up."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest

from crier.net.nftables.intervals import list_intervals

# The networks, and the expected bounds: each start, followed by the address after the interval's end.  An
# interval that includes the highest address has no end.  The bounds' family selects the networks.
CASES = {
    "one address": ("10.0.0.5/32 fd00::5/128", ["10.0.0.5", "10.0.0.6"]),
    "one IPv6 address": ("10.0.0.5/32 fd00::5/128", ["fd00::5", "fd00::6"]),
    "a network": ("10.244.0.0/16", ["10.244.0.0", "10.245.0.0"]),
    "adjacent": ("10.0.0.1/32 10.0.0.2/31", ["10.0.0.1", "10.0.0.4"]),
    "nested": ("10.0.0.0/24 10.0.0.0/25 10.0.0.255/32", ["10.0.0.0", "10.0.1.0"]),
    "a gap of one": ("10.0.0.1/32 10.0.0.3/32", ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"]),
    "all but the last address": ("255.255.255.254/32", ["255.255.255.254", "255.255.255.255"]),
    "all addresses": ("0.0.0.0/0", ["0.0.0.0"]),
    "all IPv6 addresses": ("::/0", ["::"]),
}


@pytest.mark.parametrize(("networks", "bounds"), CASES.values(), ids=CASES)
def test_an_interval_starts_at_its_first_address_and_ends_after_its_last(networks, bounds) -> None:
    elements = list_intervals(frozenset(map(ip_network, networks.split())), ip_address(bounds[0]).version)
    starts = {str(ip_address(each.key)) for each in elements if not each.ends_interval}
    ends = {str(ip_address(each.key)) for each in elements if each.ends_interval}
    assert (starts, ends) == (set(bounds[::2]), set(bounds[1::2]))
