"""Draws a site and its events from a seed.  Does no I/O."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from lab.sites.site import Interface, Kind, Network, Node, Service, Site, Step, add_prefixes, make_addresses

EVENTS: Final = 3
"""Number of events after the start."""

type Changes = Iterator[tuple[str, Node]]
"""The stages of an event, each with the node afterwards.  An event that does not fit the node has none."""


def draw_steps(seed: int) -> list[Step]:
    """Return the story of a site: its speakers start, and then everyday events happen."""
    rng = random.Random(seed)
    site = _draw_site(rng)
    order = rng.sample(site.nodes, len(site.nodes))
    late = order.pop() if len(order) > 1 and rng.random() < 0.6 else None
    site = _with_nodes(site, *(replace(each, has_speaker=True) for each in order))
    steps = [Step("the first speakers start", site)]
    if late is not None:
        site = _with_nodes(site, replace(late, has_speaker=True))
        steps.append(Step(f"{late.name}: its speaker starts", site))
    happened = 0
    while happened < EVENTS:
        node = rng.choice([each for each in site.nodes if each.is_on])
        changes = list(rng.choice(_EVENTS)(rng, site, node))
        for text, changed in changes:
            site = _with_nodes(site, changed)
            steps.append(Step(f"{node.name}: {text}", site))
        happened += bool(changes)
    return steps


def _with_nodes(site: Site, *changed: Node) -> Site:
    by_name = {each.name: each for each in (*site.nodes, *changed)}
    return replace(site, nodes=tuple(by_name.values()))


def _draw_site(rng: random.Random) -> Site:
    count = rng.choice((1, 1, 1, 2, 2, 2, 2, 3, 3, 4))
    pool: Network = rng.choice(("lan", "lan", "lan", "second", "second", "routed"))
    has_rented_node = count > 1 and rng.random() < 0.25
    nodes = [_draw_node(rng, number, pool) for number in range(1, count + 1)]
    if has_rented_node:
        public = Interface("eth0", "cable", "cloud", add_prefixes(make_addresses("cloud", 10 + count)))
        nodes[-1] = Node(count, (public,))
    if pool == "lan" and rng.random() < 0.3:
        shim = Interface("shim", "macvlan", "lan", add_prefixes(make_addresses("lan", 80), 32, 128))
        nodes[0] = _add(nodes[0], shim)
    names = tuple(each.name for each in nodes)
    # Whoever has a working site without an address on the pool's network has turned the filter off.
    seconds = [each for node in nodes for each in node.interfaces if each.network == "second"]
    may_filter = pool != "second" or any(each.addresses for each in seconds)
    site = Site(
        tuple(nodes),
        pool,
        services=(
            Service("web", _draw_vips(rng, pool, rng.randrange(200, 225)), names, is_local=False),
            Service(
                "dns",
                _draw_vips(rng, pool, rng.randrange(225, 250)),
                tuple(sorted(rng.sample(names, rng.randint(1, count)))),
                is_local=True,
            ),
        ),
        advertised=(),
        rp_filter=rng.choice((0, 1, 2, 2)) * may_filter,
        has_fabric=has_rented_node or rng.random() < 0.1,
    )
    facing = (each for node in nodes for each in node.interfaces if each.network == site.clients_network)
    advertised = sorted({each.name for each in facing if each.name not in ("spare", "shim")})
    return replace(site, advertised=tuple(advertised)) if rng.random() < 0.35 else site


def _draw_vips(rng: random.Random, pool: Network, number: int) -> tuple[str, ...]:
    ipv4, ipv6 = make_addresses(pool, number)
    return rng.choice(((ipv4,), (ipv4,), (ipv6,), (ipv4, ipv6)))


def _draw_node(rng: random.Random, number: int, pool: Network) -> Node:
    mains: list[tuple[str, Kind]] = [("eth0", "cable"), ("br0", "bridge"), ("bond0", "bond")]
    mains[:1] *= 4
    addresses = add_prefixes(make_addresses("lan", 10 + number), rng.choice((24, 24, 24, 24, 22, 25)))
    node = Node(number, (Interface(*rng.choice(mains), "lan", addresses),))
    if (pool == "second" and number == 1) or rng.random() < (0.7 if pool == "second" else 0.2):
        seconds: list[tuple[str, Kind]] = [("eth2", "cable"), ("vlan28", "vlan")]
        addresses = add_prefixes(make_addresses("second", 10 + number))
        node = _add(node, Interface(*rng.choice(seconds), "second", addresses if rng.random() < 0.65 else ()))
    if rng.random() < 0.1:
        node = _add(node, _SPARE)
    if rng.random() < 0.15:
        node = _add(node, _cover_pool("br-5f1e", "containers", pool, number))
    if rng.random() < 0.1:
        node = _add(node, _cover_pool("vpn0", "vpn", pool, number))
    return node


_SPARE: Final = Interface("spare", "cable", "lan")


def _cover_pool(name: str, kind: Kind, pool: Network, number: int) -> Interface:
    """Return an interface without clients whose subnet contains the IPv4 pool."""
    first, second, *_ = make_addresses(pool, 0)[0].split(".")
    return Interface(name, kind, "", (f"{first}.{second}.{250 + (kind == 'vpn')}.{number}/16",))


def _add(node: Node, interface: Interface) -> Node:
    """Return the node with a further interface, or with a new state of one that it has."""
    by_name = {each.name: each for each in (*node.interfaces, interface)}
    return replace(node, interfaces=tuple(by_name.values()))


# --------------------------------------------------------------------------------------------------- events


def _get_new_address(rng: random.Random, _: Site, node: Node) -> Changes:
    main = node.main
    if main.network != "lan":
        return
    ipv6 = tuple(each for each in main.addresses if ":" in each)
    between = rng.choice((None, None, (), (f"169.254.7.{node.number}/16",)))
    if between is not None:
        text = "has only a link-local IPv4 address" if between else "loses its IPv4 address"
        yield text, _add(node, replace(main, addresses=(*between, *ipv6)))
    address = make_addresses("lan", rng.choice((30, 40, 50)) + node.number)[0]
    yield f"gets {address} by DHCP", _add(node, replace(main, addresses=(f"{address}/24", *ipv6)))


def _pull_cable(rng: random.Random, _: Site, node: Node) -> Changes:
    if cables := [each for each in node.interfaces if each.kind in ("cable", "bridge", "bond")]:
        cable = rng.choice(cables)
        yield f"the cable of {cable.name} is pulled", _add(node, replace(cable, is_plugged=False))
        yield f"the cable of {cable.name} is back", node


def _plug_spare_port(_rng: random.Random, _: Site, node: Node) -> Changes:
    if node.main.network == "lan" and _SPARE not in node.interfaces:
        yield "a spare port is plugged in", _add(node, _SPARE)


def _start_vpn(_rng: random.Random, site: Site, node: Node) -> Changes:
    if all(each.kind != "vpn" for other in site.nodes for each in other.interfaces):
        yield "a VPN starts", _add(node, _cover_pool("vpn0", "vpn", site.pool, node.number))


def _reboot(_rng: random.Random, _: Site, node: Node) -> Changes:
    # DHCP gives it its first address again, which is the one that the lab's kubelet knows.
    addresses = add_prefixes(make_addresses(node.main.network, 10 + node.number))
    yield "goes down", replace(node, is_on=False)
    yield "boots", _add(node, replace(node.main, addresses=addresses))


def _die(_rng: random.Random, site: Site, node: Node) -> Changes:
    if sum(each.is_on for each in site.nodes) > 1:
        yield "dies", replace(node, is_on=False)


_EVENTS: Final[tuple[Callable[[random.Random, Site, Node], Changes], ...]] = (
    *(_get_new_address, _get_new_address, _pull_cable, _plug_spare_port),
    *(_start_vpn, _reboot, _die, _die),
)
