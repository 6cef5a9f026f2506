"""Tests when a node whose kernel replies loses its VIP, and which reason the new owner gives.

n0 has the VIP, and n1 is next.  `crash` ends a speaker without an announcement, and `stop` with one.
"""

from __future__ import annotations

import pytest

from crier.election.candidates import ServiceOptions
from speaker.controlplane.l2.plan import plan
from speaker.ipc.availability import Serving
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    nodes,
    service,
    slice_of,
    view,
)
from tests.speaker.dataplane.one_owner import VIP, Cluster, set_only_pod_node


def read_reason(lan):
    return lan.speakers["n1"].core.ownership._vips[VIP].phase.why


@pytest.mark.parametrize("size", [2, 3])
def test_a_hung_node_loses_its_vip_for_good(size):
    lan = Cluster(size)
    lan.crash("n0")
    lan.run(3.0)
    assert lan.owners(VIP) == {"n0"}
    lan.run(3.0)
    assert read_reason(lan) == f"n0: {Serving.HUNG.value}"
    lan.run(30.0)
    assert (lan.owners(VIP), lan.takeovers) == ({"n1"}, ["n1"])


@pytest.mark.parametrize(("candidates", "owner"), [(("n0", "n1"), "n1"), (("n0",), "n0")])
def test_the_same_holds_with_the_election_of_metallb(candidates, owner):
    lan = Cluster(candidates=candidates, equal=False)
    lan.crash("n0")
    lan.run(6.0)
    assert lan.owners(VIP) == {owner}


def test_a_hung_node_keeps_its_vip_until_there_is_a_pod_elsewhere():
    lan = Cluster()
    set_only_pod_node(lan, "n0")
    lan.crash("n0")
    for only_pod_node, owner in (("n0", "n0"), ("", "n1"), ("n0", "n1")):
        set_only_pod_node(lan, only_pod_node)
        lan.run(10.0)
        assert lan.owners(VIP) == {owner}


def test_a_hung_node_keeps_its_vip_if_no_other_candidate_can_serve():
    lan = Cluster(candidates=("n0", "n1"))
    lan.set_fault("n1", Serving.NO_KUBE_PROXY)
    lan.crash("n0")
    lan.run(10.0)
    assert lan.owners(VIP) == {"n0"}


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (lambda lan: lan.power_off("n0"), "no answer from the kernel of n0"),
        (lambda lan: lan.set_leaving("n0"), "n0 is cordoned, not ready or being deleted"),
        (lambda lan: lan.run(10.0), "the stand-in has ended before the speaker of n0 was back"),
    ],
)
def test_after_an_announced_stop_the_vip_stays_until_there_is_another_reason(event, reason):
    lan = Cluster(stand_in_time=20.0)
    lan.stop("n0")
    lan.run(10.0)
    assert lan.owners(VIP) == {"n0"}
    event(lan)
    lan.run(3.0)
    assert reason in read_reason(lan)


@pytest.mark.parametrize(
    ("pods", "only_pod_node"),
    [
        ({"web": "aa"}, "a"),
        ({"web": "ab"}, ""),
        ({"web": "a", "dns": "a"}, "a"),
        ({"web": "a", "dns": "b"}, ""),
    ],
)
def test_the_plan_names_the_node_with_all_ready_pods_of_a_vip(pods, only_pod_node):
    services = [service(name, "10.20.30.1") for name in pods]
    slices = [slice_of(name, *map(endpoint, on), endpoint("c", ready=False)) for name, on in pods.items()]
    (vip,) = plan(
        view(services, slices, nodes(*"abc"), configuration(ad_object())), "a", ServiceOptions()
    ).vips
    assert vip.only_pod_node == only_pod_node
