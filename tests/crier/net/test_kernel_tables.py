"""Reads the tables of a real kernel, in a network namespace.

The fixture `node` is the namespace's name.  `netns.ip` runs commands of `ip` there, and `netns.inside` a
function.  A `Route` has the network, the interface and the first gateway.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from ipaddress import ip_address, ip_network

import pytest

from crier.net import kernel_tables
from crier.net.kernel_tables import Route
from lab.host import netns, run_directory
from tests.tools.waiting import wait_until

pytestmark = pytest.mark.netns
MAC = "02:fc:00:00:00:05"


@pytest.fixture
def node() -> Iterator[str]:
    with run_directory.create() as run:
        name = run.netns("node")
        netns.add(name)
        netns.ip(
            name,
            "link add eth0 type veth peer name other",
            *(f"link set {link} up" for link in ("lo", "eth0", "other")),
            "address add 192.0.2.2/24 dev eth0",
            "address add 2001:db8::2/64 dev eth0 nodad",
        )
        yield name


def test_only_the_unicast_routes_of_the_main_table_are_listed(node: str) -> None:
    netns.ip(
        node,
        "route add default via 192.0.2.1",
        "route add default via 2001:db8::1",
        "route add 10.1.0.0/16 nexthop via 192.0.2.3 nexthop via 192.0.2.4",
        "route add 10.2.0.0/16 via inet6 2001:db8::3",
        "route add 10.3.0.0/16 via 192.0.2.1 table 7",
        "route add blackhole 10.4.0.0/16",
        "route add unreachable fd00::/8",
    )
    routes = netns.inside(node, kernel_tables.list_routes)
    assert {route for route in routes if not route.network.is_link_local} == {
        Route(ip_network("0.0.0.0/0"), "eth0", "192.0.2.1"),
        Route(ip_network("10.1.0.0/16"), "eth0", "192.0.2.3"),
        Route(ip_network("10.2.0.0/16"), "eth0", "2001:db8::3"),
        Route(ip_network("192.0.2.0/24"), "eth0", ""),
        Route(ip_network("2001:db8::/64"), "eth0", ""),
        Route(ip_network("::/0"), "eth0", "2001:db8::1"),
    }


def test_a_large_table_is_read_only_in_part(node: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel_tables, "MAX_ENTRIES", 10)
    netns.ip(node, *(f"route add 10.{at // 256}.{at % 256}.0/24 via 192.0.2.1" for at in range(2000)))
    routes = netns.inside(node, kernel_tables.list_routes)
    assert sum(route.network.version == 4 for route in routes) == 10
    assert "IPv4" not in netns.inside(node, kernel_tables.check_default_gateways)


def test_only_neighbours_with_a_mac_address_are_listed(node: str) -> None:
    netns.ip(
        node,
        f"neigh add 192.0.2.1 dev eth0 lladdr {MAC} nud permanent",
        f"neigh add 2001:db8::1 dev eth0 lladdr {MAC} nud permanent",
        "neigh add 192.0.2.9 dev eth0 nud failed",
    )
    found = netns.inside(node, kernel_tables.list_neighbours)
    assert (found["192.0.2.1"], found["2001:db8::1"], found.get("192.0.2.9")) == (MAC, MAC, None)


@pytest.mark.parametrize("client", ["192.0.2.2", "2001:db8::2"])
def test_a_client_that_gets_no_answer_is_half_open(node: str, client: str) -> None:
    """The firewall drops the SYN-ACK, so the server's socket stays in SYN_RECV."""
    rule = "tcp sport 7946 drop"
    netns.nft(node, f"table inet lossy {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}")
    family = socket.AF_INET6 if ":" in client else socket.AF_INET
    with (
        netns.inside(
            node, lambda: socket.create_server(("", 7946), family=socket.AF_INET6, dualstack_ipv6=True)
        ),
        netns.open_socket(node, family, socket.SOCK_STREAM, 0) as sock,
    ):
        sock.setblocking(False)
        sock.connect_ex((client, 7946))
        wait_until(
            lambda: netns.inside(node, lambda: kernel_tables.list_half_open(7946)),
            lambda found: found == {ip_address(client)},
        )
        assert netns.inside(node, lambda: kernel_tables.list_half_open(7947)) == set()


DEFAULT = "route add default via 192.0.2.1"


@pytest.mark.parametrize(
    ("commands", "families"),
    [
        (["route add 10.0.0.0/8 via 192.0.2.1", "route add unreachable default"], []),
        ([DEFAULT], ["IPv4"]),
        (["route add default via 2001:db8::1"], ["IPv6"]),
        (["route add default via 2001:db8::1", "neigh add 2001:db8::1 dev eth0 nud failed"], []),
        ([DEFAULT, "neigh add 192.0.2.1 dev eth0 nud failed"], []),
        ([DEFAULT, "neigh add 192.0.2.1 dev eth0 nud incomplete"], []),
        ([DEFAULT, "neigh add 192.0.2.9 dev eth0 nud failed"], ["IPv4"]),
        (["route add 0.0.0.0/1 dev eth0"], ["IPv4"]),
        ([f"{DEFAULT} table 100"], ["IPv4"]),
        ([f"{DEFAULT} table 2005"], []),
        ([f"{DEFAULT} table 100 protocol 77"], []),
    ],
)
def test_a_default_gateway_needs_a_route_and_no_failed_neighbor(node: str, commands, families) -> None:
    netns.ip(node, *commands)
    works = netns.inside(node, lambda: kernel_tables.check_default_gateways(ignored_protocol=77))
    assert works == {family: family in families for family in ("IPv4", "IPv6")}


def test_only_bridges_are_listed_as_such(node: str) -> None:
    netns.ip(node, "link add br0 type bridge", "link set other master br0")
    assert netns.inside(node, kernel_tables.list_bridges) == ["br0"]
