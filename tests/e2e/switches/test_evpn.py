"""Crier on an EVPN fabric of real FRR leaves with ARP suppression.  The tests share one cluster, `site`."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from lab.errors import LabError
from lab.host import netns
from lab.switches.capture import Frame, capture
from lab.switches.managed import block_port
from tests.e2e.switches.site import NODES, SERVICE, Site, open_site
from tests.tools.waiting import eventually, wait_until

pytestmark = pytest.mark.system

ISOLATION_TIME = 0.5
"""Seconds for which an uplink stays silent after its node has noticed that."""


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    with open_site(is_evpn=True) as opened:
        yield opened


def wait_until_fabric_has(site: Site, node: str) -> None:
    for attempt in eventually():
        with attempt:
            assert site.serves_new_client()
            assert site.list_cached_nodes() == [node, node]


def flush_leaf_of(site: Site, node: str) -> None:
    for vip in site.vips:
        try:
            netns.run("ip", "-n", site.lan.leaf_of(node).netns, "neigh", "flush", "to", vip)
        except LabError as problem:
            # `ip` deletes until it finds no entry, but zebra may restore that of another leaf each time.
            if "Flush not complete" not in str(problem):
                raise


def test_a_stale_cache_is_named_and_bars_no_node_and_the_remedy_works(site: Site) -> None:
    former, owner = site.settle()
    for node in set(NODES) - {former}:  # the fabric has also missed any move during the cluster's start
        flush_leaf_of(site, node)
    wait_until_fabric_has(site, former)
    wait_until(lambda: site.list_cached_nodes("border"), lambda nodes: nodes == [former, former])
    site.move_to(owner)

    finding = f"a switch or router has missed the move to {owner}"
    finding += f": it answers with the MAC address of {former}"
    for attempt in eventually():
        with attempt:
            assert [vip.get("anomaly") for vip in site.status(former)["vips"]] == ["unanswered"] * 2
    assert finding in site.crier("why", SERVICE)
    status = wait_until(
        lambda: site.crier("status"), lambda text: f"2 addresses of pool lan: {finding}" in text
    )
    assert not any(site.status(node).get("cannot_serve") for node in NODES)

    assert "ip neigh flush to" in status
    flush_leaf_of(site, former)
    wait_until_fabric_has(site, owner)

    assert "neigh_suppress off" in status
    site.lan.suppress_arp(False)
    site.move_to(former)
    wait_until(site.list_cached_nodes, lambda nodes: nodes == [former, former])


def test_a_node_does_not_claim_the_vips_in_a_hiccup_of_its_uplink(site: Site) -> None:
    _, node = site.settle()
    leaf = site.lan.leaf_of(node)
    frames: list[Frame] = []
    with capture(leaf.netns, frames.append), block_port(site.lan, leaf.name):
        for attempt in eventually():
            with attempt:
                assert {
                    each["name"] for each in site.status(node).get("members", ()) if each["in_hiccup"]
                } == set(NODES) - {node}
        time.sleep(ISOLATION_TIME)
    assert [frame for frame in frames if frame.port == node and frame.sender in site.vips] == []
