"""Tests which of the kernel's routes a speaker reports.

`select_routes` takes the routes and the neighbors' MAC addresses.  A `KernelRoute` is (network, interface,
gateway, its MAC address).
"""

from __future__ import annotations

import errno
from ipaddress import ip_network

import pytest

from crier.documents.kernel_routes import MAX_ROUTES, read_routes, select_routes
from crier.documents.speaker_documents import KernelRoute
from crier.net import kernel_tables
from crier.net.kernel_tables import Route


def route(network: str, gateway: str = "") -> Route:
    return Route(ip_network(network), "eth0", gateway)


DEFAULT, ATTACHED = route("0.0.0.0/0", "192.0.2.1"), route("192.0.2.0/24")


def test_routes_of_both_families_are_reported_without_link_local_ones() -> None:
    routes = [DEFAULT, ATTACHED, route("2001:db8::/64"), route("fe80::/64"), route("::/0", "fd00::1")]
    # The MAC address is reported only for the IPv4 gateway.
    assert select_routes(routes, dict.fromkeys(("192.0.2.1", "fd00::1"), "02:fc:00:00:00:05")) == (
        KernelRoute("0.0.0.0/0", "eth0", "192.0.2.1", "02:fc:00:00:00:05"),
        KernelRoute("192.0.2.0/24", "eth0"),
        KernelRoute("2001:db8::/64", "eth0"),
        KernelRoute("::/0", "eth0", "fd00::1"),
    )


def test_a_default_route_stands_for_the_routes_of_a_cni() -> None:
    """If more than 64 routes have a gateway, those that a default route covers are left out."""
    pods = [route(f"10.244.{number}.0/24", "192.0.2.1") for number in range(200)]
    selected = select_routes([DEFAULT, ATTACHED, *pods], {})
    assert [each.network for each in selected] == ["0.0.0.0/0", "192.0.2.0/24"]
    assert len(select_routes([ATTACHED, *pods], {})) == 201


def test_too_large_a_table_is_not_reported_in_part() -> None:
    assert select_routes([ATTACHED] * (MAX_ROUTES + 1), {}) == ()


def test_a_table_that_cannot_be_read_counts_as_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> None:
        raise OSError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(kernel_tables, "list_routes", refuse)
    assert read_routes() == ()
