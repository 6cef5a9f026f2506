"""Crier on a switch that limits, answers, filters or misses ARP.  The tests share one cluster, `site`.

Its kubelets never report a dead node, so only the speakers can move the VIPs.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import nullcontext

import pytest

from lab.host import netns
from lab.switches import managed
from tests.e2e.switches.site import Site, open_site
from tests.tools.waiting import wait_until

pytestmark = pytest.mark.system

BURST_TIME = 7.0
"""Seconds that outlast the first, dense announcements of a VIP, which the client must miss."""


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with open_site() as opened:
        yield opened


def point_client_to(site: Site, node: str) -> None:
    """Put a node into the client's cache.  Like a router, it keeps the entries for hours."""
    lifetimes = {f"ipv{version}/neigh/eth0/base_reachable_time_ms": 4 * 3_600_000 for version in (4, 6)}
    netns.set_sysctls(site.lan.client.netns, lifetimes)
    mac = site.lan.host(node).mac
    netns.ip(
        site.lan.client.netns,
        *(f"neigh replace {vip} lladdr {mac} dev eth0 nud reachable" for vip in site.vips),
    )


def test_a_restart_stays_below_the_limit_of_arp_inspection(site: Site) -> None:
    owner, _ = site.settle()
    with managed.limit_arp(site.lan) as disabled_ports:
        with site.stopped_speaker(owner):
            wait_until(site.serves_new_client)
        assert not disabled_ports
        site.settle()
    assert not disabled_ports


@pytest.mark.parametrize("has_firewall", [False, True])
def test_a_node_keeps_its_vips_in_a_restart_although_arp_probes_are_dropped(
    site: Site, has_firewall: bool
) -> None:
    owner, _ = site.settle()
    firewall = managed.admit_only_gossip(site.lan) if has_firewall else nullcontext()
    with managed.drop_arp_probes(site.lan), firewall:
        with site.stopped_speaker(owner):
            wait_until(site.serves_new_client)
            assert site.list_cached_nodes() == [owner, owner]
        assert site.settle()[0] == owner


def test_a_cache_that_points_to_a_node_without_vips_is_corrected_when_it_dies(site: Site) -> None:
    owner, _ = site.settle()
    with site.stopped_speaker(owner):  # the new speaker knows of no earlier move
        wait_until(site.list_served_nodes)
    owner, other = site.settle()
    time.sleep(BURST_TIME)
    # Two announcements of the restart are still to come, so only a third correction proves anything.
    for corrections in (2, 1):
        site.settle()
        with site.dead_node(other):
            for _ in range(corrections):
                point_client_to(site, other)
                wait_until(site.list_cached_nodes, lambda nodes: nodes == [owner, owner])


def test_a_host_behind_a_blocked_port_learns_a_move_afterwards(site: Site) -> None:
    owner, other = site.settle()
    with managed.block_port(site.lan, "client"):
        site.move_to(other)
        time.sleep(BURST_TIME)
        point_client_to(site, owner)
    wait_until(site.list_cached_nodes, lambda nodes: nodes == [other, other])


def test_a_dead_node_loses_its_vips_although_the_switch_answers_for_it(site: Site) -> None:
    owner, _ = site.settle()
    with managed.answer_arp_for_nodes(site.lan), site.dead_node(owner):
        assert owner not in wait_until(site.list_served_nodes), "no speaker may stand in for it"
        wait_until(site.serves_new_client)
