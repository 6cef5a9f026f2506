"""Tests that a VIP works on while another load balancer writes into the Service's status.

`SimulatedSpeaker` plans node a's VIPs.  An address in the pool, 10.20.30.0/24, counts as the controller's.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.service import Service
from tests.speaker.controlplane.builders import ad_object, configuration, node, pool_object, service
from tests.speaker.controlplane.simulated_speaker import SimulatedSpeaker

VIP = "10.20.30.1"
POOL = {ALLOCATED_FROM: "default"}
WEB = replace(service("web", VIP), annotations=POOL)


class Speaker(SimulatedSpeaker):
    configuration = configuration(ad_object())

    def vips_after(self, found: Service | None) -> list[str]:
        self.put(WEB.key, found)
        return [vip.address for vip in self.plan(self.configuration).vips]


# The addresses in the status.  "" is an entry with only a host name.
FOREIGN = [("",), ("203.0.113.9",), ("10.0.0.11", "10.0.0.12"), ()]
MIXED = [(VIP, ""), (VIP, VIP), ("x", f"::ffff:{VIP}"), (VIP, "203.0.113.9")]


@pytest.mark.parametrize("status", FOREIGN + MIXED)
def test_the_vip_stays_when_the_status_is_overwritten(status: tuple[str, ...]) -> None:
    speaker = Speaker()
    assert speaker.vips_after(WEB) == [VIP]
    assert speaker.vips_after(replace(WEB, ingress_ips=status)) == [VIP]
    assert speaker.vips_after(replace(WEB, ingress_ips=("10.20.30.2",))) == ["10.20.30.2"], "the controller's"


@pytest.mark.parametrize("status", MIXED)
def test_a_new_speaker_finds_the_vip_among_other_addresses(status: tuple[str, ...]) -> None:
    assert Speaker().vips_after(replace(WEB, ingress_ips=status)) == [VIP]


def test_the_controller_and_the_user_can_still_remove_the_vip() -> None:
    speaker, foreign = Speaker(), replace(WEB, ingress_ips=("",))
    for end in (
        replace(WEB, ingress_ips=(), annotations={}),  # the controller also removes the pool's name
        replace(WEB, ingress_ips=(), type="ClusterIP"),
        replace(foreign, type="ClusterIP"),
        replace(foreign, uid="another Service with this name"),
        None,
    ):
        assert speaker.vips_after(WEB) == [VIP]
        assert speaker.vips_after(foreign) == [VIP]
        assert speaker.vips_after(end) == []
        assert speaker.vips_after(foreign) == []


def test_an_address_of_a_new_pool_replaces_the_vip_when_the_pool_is_known() -> None:
    """The speaker sees the Service before it can use the pool."""
    speaker = Speaker()
    assert speaker.vips_after(WEB) == [VIP]
    moved = replace(WEB, ingress_ips=("198.51.100.1",))
    assert speaker.vips_after(moved) == [VIP]
    speaker.configuration = configuration(ad_object(), pools=[pool_object("new", "198.51.100.0/24")])
    assert speaker.vips_after(moved) == ["198.51.100.1"]
    assert not speaker.watches.has_overwritten_status(WEB.key)


def test_a_foreign_address_in_two_statuses_does_not_tie_the_services_to_one_node() -> None:
    """Services that share a VIP must be on one node.  `placed_on` is the controller's choice of a node."""
    speaker = Speaker()
    speaker.nodes["b"] = node("b")
    for name, vip, placed_on in (("web", VIP, "a"), ("db", "10.20.30.2", "b")):
        speaker.put(f"default/{name}", service(name, vip, "10.0.0.11", placed_on=placed_on))
    vips = speaker.plan(speaker.configuration).vips
    assert {vip.address: vip.candidates[0] for vip in vips} == {VIP: "a", "10.20.30.2": "b"}


def test_the_vip_of_a_service_that_was_there_before_its_pool_stays_too() -> None:
    speaker = Speaker()
    speaker.put(WEB.key, WEB)
    speaker.plan(configuration(ad_object(), pools=[]))
    speaker.plan(speaker.configuration)
    assert speaker.vips_after(replace(WEB, ingress_ips=("203.0.113.9",))) == [VIP]
