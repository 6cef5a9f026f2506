"""The interface that announces a VIP.  In `SUBNETS`, eth0 and eth1 share a LAN, as do eth2 and eth3."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from speaker.dataplane.l2.subnets import parse_subnets
from speaker.standalone.interfaces import Choice, choose_interface

NAMES = {
    "10.1.0.0/16": ("eth1", "eth0"),
    "10.1.5.0/24": ("vlan5",),
    "10.2.0.0/24": ("eth3", "eth2"),
    "fd00::/64": ("vlan6",),
}
SUBNETS = dict(zip(parse_subnets(tuple(NAMES)), NAMES.values(), strict=True))


@pytest.mark.parametrize(
    ("vip", "named", "interface"),
    [
        ("10.1.0.9", "", "eth0"),
        ("10.1.5.9", "", "vlan5"),
        ("10.2.0.9", "", "eth3"),
        ("fd00::9", "", "vlan6"),
        ("10.2.0.9", "eth2", "eth2"),
        ("10.2.0.9", "eth0", "eth3"),
        ("10.1.5.9", "eth0", "eth0"),
        ("10.2.0.9", "unnumbered", "unnumbered"),
    ],
)
def test_a_vip_is_announced_in_its_subnet(vip: str, named: str, interface: str) -> None:
    choice = choose_interface(
        ip_address(vip), SUBNETS, named or "eth0", is_named=bool(named), has_failed=False
    )
    assert choice == Choice(interface, is_in_subnet=True)


@pytest.mark.parametrize("is_named", [False, True])
def test_the_default_interface_announces_a_vip_outside_all_subnets(is_named: bool) -> None:
    choice = choose_interface(ip_address("10.9.0.9"), SUBNETS, "eth0", is_named=is_named, has_failed=False)
    assert choice == Choice("eth0", is_in_subnet=False)


def test_all_vips_fail_with_the_default_interface() -> None:
    choice = choose_interface(ip_address("10.2.0.9"), SUBNETS, "eth0", is_named=False, has_failed=True)
    assert choice.interface == "eth0"
