"""Tests the explanation for an address that no host can have, such as a subnet's broadcast address."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import pytest

from crier.ops.subnet_edge import explain_reserved_address


@pytest.mark.parametrize(
    ("address", "kind"),
    [
        ("192.0.2.0", "network"),
        ("192.0.2.255", "broadcast"),
        ("192.0.2.1", ""),
        ("198.51.100.0", ""),  # a /31 has two ordinary addresses
        ("2001:db8::", "anycast"),
        ("2001:db8::1", ""),
        ("2001:db8::ffff:ffff:ffff:ffff", ""),
    ],
)
def test_subnet_edge(address: str, kind: str) -> None:
    subnets = [ip_network(text) for text in ("192.0.2.0/24", "198.51.100.0/31", "2001:db8::/64")]
    explanation = explain_reserved_address(ip_address(address), subnets)
    assert kind in explanation
    assert bool(explanation) is bool(kind)
