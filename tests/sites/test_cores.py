"""Plays sites on the pure cores (`cores.py`), with a model of MetalLB (`lab/sites`) as the oracle.

`CRIER_FIRST_SEED` chooses other sites.
"""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from lab.sites.draw import draw_steps
from lab.sites.judge import EXCEPTIONS, find_exception
from lab.sites.network import list_possible_visits, metallb_serves
from lab.sites.site import Interface, Node, Service, Site, add_prefixes, make_addresses
from tests.sites.cores import Cores

FIRST = int(os.environ.get("CRIER_FIRST_SEED", "0"))
SITES_PER_TEST = 50


@pytest.mark.parametrize("seed", range(FIRST, FIRST + 20 * SITES_PER_TEST, SITES_PER_TEST))
async def test_crier_serves_each_client_that_metallb_serves(seed, autojump_clock):
    for number in range(seed, seed + SITES_PER_TEST):
        steps = draw_steps(number)
        cores = Cores(steps[0].site)
        for event, site in steps:
            await cores.apply(site)
            failed = [each for each in site.list_visits() if not cores.visit(each)]
            faults = [
                each for each in failed if metallb_serves(site, each) and not find_exception(site, each)
            ]
            assert not faults, f"seed {number}, after '{event}':\n{site}"


@pytest.mark.parametrize("name", EXCEPTIONS)
def test_the_manual_lists_each_exception(name):
    page = (Path(__file__).parents[2] / "docs/reference/metallb-differences.md").read_text(encoding="utf-8")
    assert f"- **{name}" in page.replace("[", "")


# -------------------------------------------------------------------------------- sites that users have had


def port(name, network, number=0, kind="cable"):
    return Interface(name, kind, network, add_prefixes(make_addresses(network, number)) if number else ())


def node(number, *further, network="lan"):
    return Node(number, (port("eth0", network, 10 + number), *further), has_speaker=True)


def site(*nodes, pool="lan", pods=(), **more):
    service = Service(
        "web", make_addresses(pool, 200), pods or tuple(each.name for each in nodes), bool(pods)
    )
    return replace(Site(nodes, pool, (service,), advertised=(), rp_filter=2, has_fabric=False), **more)


async def play(*sites):
    """Return the node of `web` in each state, or the visits that fail."""
    cores, results = Cores(sites[0]), []
    for state in sites:
        await cores.apply(state)
        results.append(
            [each for each in sorted(list_possible_visits(state)) if not cores.visit(each)]
            or cores.owners.get("web")
        )
    return results


@pytest.mark.parametrize("pool", ["lan", "routed"])
async def test_a_spare_port_of_the_only_node_does_not_reply(pool, autojump_clock):
    assert await play(site(node(1, port("spare", "lan")), pool=pool)) == ["node-1"]


@pytest.mark.parametrize(
    ("home", "pool"), [(node(2), "lan"), (node(2, port("eth2", "second", 12)), "second")]
)
async def test_a_vip_leaves_a_rented_node_whose_speaker_has_started_first(home, pool, autojump_clock):
    rented, late = node(1, network="cloud"), replace(home, has_speaker=False)
    states = (site(rented, each, pool=pool, has_fabric=True) for each in (late, home))
    assert await play(*states) == ["node-1", "node-2"]


@pytest.mark.parametrize("advertised", [(), ("eth2",)])
async def test_a_node_without_an_address_replaces_the_only_one_with_it(advertised, autojump_clock):
    without, with_address = node(1, port("eth2", "second")), node(2, port("eth2", "second", 12))
    states = (
        site(without, each, pool="second", advertised=advertised, rp_filter=0)
        for each in (with_address, replace(with_address, is_on=False), with_address)
    )
    assert await play(*states) == ["node-2", "node-1", "node-1"], "and it keeps a VIP that it has served"


async def test_a_vpn_takes_no_vip_that_has_served_clients(autojump_clock):
    vpn = Interface("vpn0", "vpn", "", ("172.27.251.2/16",))
    states = (site(node(1), each, pool="routed") for each in (node(2), node(2, vpn)))
    assert await play(*states) == ["node-1", "node-1"]


async def test_a_vpn_takes_no_vip_from_an_interface_without_an_address(autojump_clock):
    vlan, vpn = port("eth2", "second"), Interface("vpn0", "vpn", "", ("172.28.251.2/16",))
    states = (site(node(1, vlan), each, pool="second", rp_filter=0) for each in (node(2), node(2, vpn)))
    assert await play(*states) == ["node-1", "node-1"]


async def test_a_macvlan_pod_reaches_a_vip_of_its_own_node_and_the_lan_gets_one_reply(autojump_clock):
    shim = Interface("shim", "macvlan", "lan", add_prefixes(make_addresses("lan", 80), 32, 128))
    assert await play(site(node(1, shim), node(2), pods=("node-1",), rp_filter=1)) == ["node-1"]
