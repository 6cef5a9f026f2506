"""Tests which IPv6 prefixes count as learned from a Router Advertisement (`refreshed`), and which as static.

The reader sees only the addresses and routes that the kernel or a network manager has added.
"""

from __future__ import annotations

import sys

import pytest

from tests.speaker.lan import lan

pytestmark = pytest.mark.netns

LIFETIMES = "valid_lft 900 preferred_lft 600"
# The `ip` commands for each prefix, which replaces `@`.
ADVERTISED = {
    "2001:db8:1::": [f"address add @5/64 {LIFETIMES}"],  # SLAAC
    "fd00:2::": ["address add @5/64 noprefixroute", "route add @/64 proto ra"],  # an infinite lifetime
    "2001:db8:3::": [f"address add @5/128 {LIFETIMES}", "route add @/64 proto ra"],  # DHCPv6
    "2001:db8:4::": ["address add @5/128", "route add @/64 proto kernel"],  # DHCPv6 beside accept_ra=2
    "2001:db8:5::": ["route add @/64 proto kernel"],  # the same without a DHCPv6 client
}
OTHERS = {
    "2001:db8:6::": ["address add @5/64"],  # static
    "fd00:7::": ["address add @5/64"],  # static, but only global prefixes are reported as such
    # Deprecated.
    "2001:db8:8::": ["address add @5/64 valid_lft 900 preferred_lft 0", "route add @/64 proto ra metric 9"],
    "2001:db8:9::": ["route add @/64 via fe80::1 proto ra"],  # not on the link
    "2001:db8:a::": ["route add @/64"],  # an administrator's route
    "2001:db8:b::": [f"address add @5/128 {LIFETIMES}"],  # DHCPv6 without a route
}
READ = """
import socket
from speaker.features.lan_prefix.kernel import PrefixReader
for name in ("eth0", "lo"):
    reader = PrefixReader(socket.if_nametoindex(name))
    found = reader.read()
    assert reader.read() == found
    print(*sorted(map(str, found.refreshed)), "static", *found.static)
"""


def test_each_trace_of_an_advertisement_gives_its_prefix() -> None:
    with lan(("node",)) as (node,):
        for prefix, commands in (ADVERTISED | OTHERS).items():
            for command in commands:
                flags = ["nodad"] if command.startswith("address") else []
                node.ip("-6", *command.replace("@", prefix).split(), "dev", "eth0", *flags)
        on_lan, elsewhere = node.run(sys.executable, "-c", READ).splitlines()
    assert on_lan.split() == [*sorted(f"{prefix}/64" for prefix in ADVERTISED), "static", "2001:db8:6::/64"]
    assert elsewhere == "static"
