"""Tests when a node outside a VIP's subnet responds, and when a node without its address does."""

import pytest
from msgspec.structs import replace

from speaker.dataplane.l2.link_state import LinkState
from tests.speaker.dataplane.one_owner import VIP, Cluster


class OneNodeInSubnet(Cluster):
    """Only n0 is in the VIP's subnet."""

    def _make_vips(self, count, tiers):
        (vip,) = super()._make_vips(count, tiers)
        others = vip.candidates[1:]
        outside = replace(vip, candidates=others, tiers=(len(others),), in_subnet=False, network_id=7)
        return (replace(vip, candidates=("n0",), tiers=(1,), fallback=outside),)


@pytest.mark.variants
@pytest.mark.parametrize("size", [2, 12])
def test_the_fallback_has_the_vip_only_while_the_node_in_its_subnet_is_dead(size):
    lan = OneNodeInSubnet(size)
    assert set(lan.owners(VIP)) == {"n0"}
    lan.restart("n0")
    assert set(lan.takeovers) <= {"n0"}, "its kernel has replied meanwhile"
    lan.power_off("n0")
    lan.run(60.0)
    assert set(lan.owners(VIP)) == {"n1"}
    lan.start("n0")
    lan.run(5.0)
    assert set(lan.owners(VIP)) == {"n0"}


@pytest.mark.parametrize(
    ("has_peer", "gateways", "responds"),
    [(True, (), False), (True, (bytes([198, 51, 100, 1]),), True), (False, (), True)],
    ids=["stranded", "with a route on another interface", "nobody could take over"],
)
def test_a_node_that_loses_its_address_stops_only_if_a_peer_serves_better(has_peer, gateways, responds):
    lan = Cluster(2)
    if not has_peer:
        lan.power_off("n1")
        lan.run(10.0)
    speaker = lan.speakers["n0"]
    core, addresses, links = speaker.core, speaker.core.own.addresses, speaker.core.own.interfaces
    core.own.gossip_address = next(iter(addresses))
    lan.unplug("n0")  # stands for gossip, which cannot send any more
    without = LinkState(links.links, links.subnets, links.carrier, gateways)
    lan._act(speaker, core.set_node_addresses({"169.254.0.7": "eth0"}, lan.now))
    lan._act(speaker, core.set_links(without, lan.now))
    lan.run(10.0)
    assert core.ownership.is_responding == responds
    lan._act(speaker, core.set_node_addresses(addresses, lan.now))
    lan._act(speaker, core.set_links(links, lan.now))
    lan.run(10.0)
    assert core.ownership.is_responding
