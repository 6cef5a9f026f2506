"""Checks the model of the routers against two real FRR routers.

Each node of a small lab has a BGP session with both.  It announces what the simulated routers have held from
that node during some random histories, with one prefix for each moment.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from itertools import product

import pytest

from bgp_lite import Path, PeerConfig, open_blocking_session
from lab.host import netns, run_directory
from lab.host.process import Processes
from lab.lan import Lan
from lab.router import NODES_ASN, NUMBER, Frr, Neighbour
from tests.speaker.features.bgp_failover.histories import play
from tests.speaker.features.bgp_failover.routed_site import ROUTERS, Layout, open_site
from tests.speaker.features.bgp_failover.router_model import Route, select_next_hops
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.system, pytest.mark.netns]

NODES, ROUTER_ASN, HISTORIES = "abc", 65000, 6
Tables = dict[str, dict[str, Route]]


def list_moments() -> list[Tables]:
    """Return the different tables of both routers in some histories."""
    mixed = {"a": Route(None), "b": Route(5), "c": Route(0, prepend=1)}  # histories rarely have such a mix
    moments = [{"left": mixed, "right": {"a": Route(7), "b": Route(7)}}]
    for seed in range(HISTORIES):
        with open_site(Layout(NODES, NODES), seed) as site:
            for _ in play(site, seed):
                if site.tables not in moments:
                    moments.append({router: dict(table) for router, table in site.tables.items()})
    return moments


def list_med_policy(meds: list[int], neighbours: list[Neighbour]) -> Iterator[str]:
    """Yield FRR's commands that turn the community 0:N into the Nth MED.  A session sends only one MED."""
    for number, med in enumerate(meds, 1):
        yield f"bgp community-list standard c{number} permit 0:{number}"
        yield from (
            f"route-map med permit {number}",
            f"match community c{number}",
            f"set metric {med}",
            "exit",
        )
    yield from (
        "route-map med permit 1000",
        "exit",
        f"router bgp {ROUTER_ASN}",
        "address-family ipv4 unicast",
    )
    yield from (f"neighbor {each.address} route-map med in" for each in neighbours)


def test_frr_selects_the_same_next_hops() -> None:
    moments = {f"198.51.100.{number}": each for number, each in enumerate(list_moments(), 1)}
    routes = (route for tables in moments.values() for table in tables.values() for route in table.values())
    meds = sorted({route.med for route in routes} - {None})
    with ExitStack() as stack:
        run = stack.enter_context(run_directory.create())
        lan, processes = Lan(run, len(NODES)), Processes(run)
        lan.up()
        hosts = dict(zip(NODES, lan.nodes.values(), strict=True))
        neighbours = [Neighbour(address=str(host.ipv4), asn=NODES_ASN) for host in hosts.values()]
        routers = {}
        for number, name in enumerate(ROUTERS, NUMBER):
            router = routers[name] = Frr(lan, processes, run.directory / "routers", name, number, ROUTER_ASN)
            router.start(neighbours)
            stack.callback(router.crash)
            router.do(*list_med_policy(meds, neighbours))
            router.do(f"router bgp {ROUTER_ASN}", "bgp bestpath compare-routerid")  # and not the routes' age
        for (name, router), (node, host) in product(routers.items(), hosts.items()):
            config = PeerConfig(
                peer=router.address,
                local_as=NODES_ASN,
                peer_as=ROUTER_ASN,
                source=str(host.ipv4),
                router_id=str(host.ipv4),
            )
            # The session's thread inherits the node's network namespace; elsewhere, `source` would fail.
            session = netns.inside(host.netns, partial(stack.enter_context, open_blocking_session(config)))
            for prefix, tables in moments.items():
                if (route := tables[name].get(node)) is not None:
                    communities = () if route.med is None else (meds.index(route.med) + 1,)
                    session.announce(prefix, Path(communities, prepend=route.prepend))

        def list_differences(has_ibgp: bool, missing_as_worst: bool) -> list[object]:
            differences = []
            for name, partner in (ROUTERS, ROUTERS[::-1]):
                fib = routers[name].fib()
                for prefix, tables in moments.items():
                    of_partner = tables[partner] if has_ibgp else {}
                    nodes = select_next_hops(tables[name], of_partner, missing_as_worst=missing_as_worst)
                    if fib.get(prefix, set()) != {str(hosts[node].ipv4) for node in nodes}:
                        differences.append((name, tables, nodes, fib.get(prefix)))
            return differences

        for has_ibgp, missing_as_worst in product((False, True), repeat=2):
            for name, partner in (ROUTERS, ROUTERS[::-1]):
                at = f"neighbor {routers[partner].address}"
                lines = [f"{'' if missing_as_worst else 'no '}bgp bestpath med missing-as-worst"]
                if has_ibgp:
                    lines += [f"{at} remote-as internal", f"{at} timers connect 1"]
                    lines += ["address-family ipv4 unicast", f"{at} activate"]
                routers[name].do(f"router bgp {ROUTER_ASN}", *lines)
            wait_until(partial(list_differences, has_ibgp, missing_as_worst), lambda found: found == [])
