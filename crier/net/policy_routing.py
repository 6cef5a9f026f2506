"""Reads and writes routing rules and tables, as `ip rule` and `ip route` do.

With them, replies leave through the gateway from which the request came (symmetric routing).  The module also
lets the kernel resolve a gateway's MAC address, and sets the sysctl `src_valid_mark`.  All functions raise
OSError.  They wait for the kernel's RTNL lock, so call them in a thread.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from pathlib import Path
from typing import Final, NamedTuple

from pyroute2.netlink import NLM_F_CREATE, NLM_F_REPLACE, rtnl
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_GOTO, FR_ACT_NOP, FR_ACT_TO_TBL, fibmsg
from pyroute2.netlink.rtnl.ndmsg import ndmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from crier.net import neighbors, netlink
from crier.net.kernel_messages import dump, encode
from crier.net.kernel_tables import RTPROT_CRIER as RTPROT_CRIER
from crier.net.kernel_tables import dump_routes
from crier.net.netlink import ROUTING

RT_TABLE_MAIN: Final = 254
MAX_ENTRIES: Final = 1000
"""Limit for the rules, and for the routes of one table, that are read."""
RT_SCOPE_UNIVERSE, RT_SCOPE_LINK, RTN_UNICAST = 0, 253, 1
NTF_USE: Final = 1
IPV4_DEVCONF_SRC_VMARK: Final = 24
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
EVERYTHING: Final = {4: ip_network("0.0.0.0/0"), 6: ip_network("::/0")}


class Rule(NamedTuple):
    """A policy routing rule.  Without `table` and `goto`, it is a `nop`."""

    priority: int
    version: int
    fwmark: int = 0
    fwmask: int = 0
    iif: str = ""
    table: int = 0
    goto: int = 0
    suppresses_default: bool = False
    """`suppress_prefixlength 0`: the rule ignores the table's default route."""
    protocol: int = RTPROT_CRIER


class Route(NamedTuple):
    """A unicast route in one routing table."""

    table: int
    destination: IPv4Network | IPv6Network
    ifindex: int
    gateway: IPv4Address | IPv6Address | None = None
    protocol: int = RTPROT_CRIER


def list_rules(version: int) -> list[Rule]:
    family = _FAMILIES[version]
    request = encode(fibmsg, family=family)
    # A kernel without IPv6 returns the rules of all other families.
    rules = dump(ROUTING, rtnl.RTM_GETRULE, request, fibmsg, lambda body: body[0] == family, MAX_ENTRIES)
    return [
        Rule(
            each.get_attr("FRA_PRIORITY", 0),
            version,
            each.get_attr("FRA_FWMARK", 0),
            each.get_attr("FRA_FWMASK", 0),
            each.get_attr("FRA_IIFNAME", ""),
            each.get_attr("FRA_TABLE", 0),
            each.get_attr("FRA_GOTO", 0),
            each.get_attr("FRA_SUPPRESS_PREFIXLEN") == 0,
            each.get_attr("FRA_PROTOCOL", 0),
        )
        for each in rules
    ]


def add_rule(rule: Rule) -> None:
    netlink.change(rtnl.RTM_NEWRULE, NLM_F_CREATE, _encode_rule(rule))


def delete_rule(rule: Rule) -> None:
    with suppress(FileNotFoundError):
        netlink.change(rtnl.RTM_DELRULE, 0, _encode_rule(rule))


def _encode_rule(rule: Rule) -> bytes:
    values = {
        "FRA_PRIORITY": rule.priority,
        "FRA_FWMARK": rule.fwmark,
        "FRA_FWMASK": rule.fwmask,
        "FRA_IIFNAME": rule.iif,
        "FRA_TABLE": rule.table,
        "FRA_GOTO": rule.goto,
        "FRA_PROTOCOL": rule.protocol,
    }
    attributes = [(name, value) for name, value in values.items() if value]
    if rule.suppresses_default:
        attributes.append(("FRA_SUPPRESS_PREFIXLEN", 0))
    action = FR_ACT_TO_TBL if rule.table else FR_ACT_GOTO if rule.goto else FR_ACT_NOP
    return encode(fibmsg, attributes, family=_FAMILIES[rule.version], action=action)


def list_routes(version: int, table: int) -> list[Route]:
    routes = []
    with suppress(FileNotFoundError):  # the table has never had a route
        for route in dump_routes(_FAMILIES[version], MAX_ENTRIES, table=table):
            ifindex, gateway = route.hops[0]
            destination = ip_network((route.destination, route.prefix))
            routes.append(
                Route(table, destination, ifindex, ip_address(gateway) if gateway else None, route.protocol)
            )
    return routes


def replace_route(route: Route) -> None:
    netlink.change(rtnl.RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, _encode_route(route))


def delete_route(route: Route) -> None:
    with suppress(ProcessLookupError):  # ESRCH: it is gone
        netlink.change(rtnl.RTM_DELROUTE, 0, _encode_route(route))


def _encode_route(route: Route) -> bytes:
    destination = route.destination
    attributes = [("RTA_TABLE", route.table), ("RTA_OIF", route.ifindex), ("RTA_DST", str(destination[0]))]
    if route.gateway:
        attributes.append(("RTA_GATEWAY", str(route.gateway)))
    return encode(
        rtmsg,
        attributes,
        family=_FAMILIES[destination.version],
        dst_len=destination.prefixlen,
        proto=route.protocol,
        scope=RT_SCOPE_UNIVERSE if route.gateway else RT_SCOPE_LINK,
        type=RTN_UNICAST,
    )


def resolve_neighbor(ifindex: int, address: IPv4Address | IPv6Address, *, accept_stale: bool = True) -> bool:
    """Return whether the kernel has a neighbor's MAC address.  Let it resolve a missing or stale entry.

    Without `accept_stale`, only a recent reply counts.  A stale entry can stem from the neighbor's request.
    """
    family = _FAMILIES[address.version]
    state = next((each.state for each in neighbors.dump_neighbors(family, ifindex, address.packed)), 0)
    if state & neighbors.CONFIRMED:  # NTF_USE would make a static entry dynamic
        return True
    # NTF_USE makes the kernel act as if it sent a packet there: it starts ARP or NDP, and does not wait.
    use = encode(ndmsg, [("NDA_DST", str(address))], family=family, ifindex=ifindex, flags=NTF_USE)
    netlink.change(rtnl.RTM_NEWNEIGH, NLM_F_CREATE, use)
    return accept_stale and bool(state & neighbors.UNCONFIRMED)


def has_src_valid_mark(interface: str) -> bool:
    """Return whether the interface's rp_filter looks the source up with the packet's mark."""
    return int(Path("/proc/sys/net/ipv4/conf", interface, "src_valid_mark").read_bytes()) != 0


def set_src_valid_mark(interface: str, *, on: bool) -> None:
    netlink.write_ipv4_sysctls(interface, {IPV4_DEVCONF_SRC_VMARK: on})
