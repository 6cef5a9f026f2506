"""Puts a host behind a router of the lab's LAN, and makes this router the nodes' default gateway.

Pods connect to that host in tests of egress.

  gateway   eth0 172.30.0.1   fd00:c71e:7::1    on the LAN; with BGP, the BGP router does its job
            eth1 192.0.2.1    2001:db8::1
  outside   eth0 192.0.2.2    2001:db8::2       the server
                 192.0.2.3    2001:db8::3       the same server, on a path with a small MTU
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Final

from lab.host import netns
from lab.host.process import LabProcess, Processes
from lab.lan import Host

GATEWAY_NUMBER: Final = 1
"""Last part of the gateway's addresses on the LAN."""
SERVER: Final = ("192.0.2.2", "2001:db8::2")
NARROW_SERVER: Final = ("192.0.2.3", "2001:db8::3")
NARROW_MTU: Final = 1300
"""Only the router knows it, so a sender learns it from an ICMP error."""
_ROUTER: Final = ("192.0.2.1", "2001:db8::1")


def add_outside_host(namespace: str, router: Host) -> None:
    """Create the network namespace of the server, behind this router."""
    netns.add(namespace)
    netns.set_sysctls(namespace, {"ipv6/conf/default/accept_dad": 0})
    netns.set_sysctls(router.netns, {"ipv4/icmp_ratelimit": 0, "ipv6/icmp/ratelimit": 0})
    netns.ip(
        router.netns,
        f"link add eth1 type veth peer name eth0 netns {namespace}",
        "link set eth1 up",
        *_add_addresses("eth1", _ROUTER),
        *(f"route add {address} dev eth1 mtu lock {NARROW_MTU}" for address in NARROW_SERVER),
    )
    netns.ip(
        namespace,
        "link set lo up",
        "link set eth0 up",
        *_add_addresses("eth0", SERVER),
        *_add_addresses("eth0", NARROW_SERVER),
        *(f"route add default via {address}" for address in _ROUTER),
    )


def _add_addresses(interface: str, pair: tuple[str, str]) -> list[str]:
    return [f"addr add {pair[0]}/24 dev {interface}", f"addr add {pair[1]}/64 dev {interface} nodad"]


def set_gateway(node: Host, router: Host) -> None:
    netns.ip(node.netns, *(f"route replace default via {each}" for each in (router.ipv4, router.ipv6)))


def start_server(processes: Processes, name: str, namespace: str, addresses: Iterable[object]) -> LabProcess:
    """Start `server.py` on these addresses.  It prints `SERVING` when it listens."""
    command = [sys.executable, "-m", "lab.outside.server", *map(str, addresses)]
    return processes.start(name, command, namespace=namespace)
