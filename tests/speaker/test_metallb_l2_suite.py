"""Repeats cases of MetalLB's L2 end-to-end suite with a running control plane.

The cluster has the nodes iris1 and iris2, the pool `default` (10.20.30.0/24) and the L2Advertisement `all`.
`make_service` also adds the EndpointSlice NAME-1, with a ready pod on iris1.  `running` runs the control
plane of iris1 with a fake data plane; `announcing` also creates the Service `web` and waits for `IP`.  The
data plane's *desired state* has the VIPs with their *candidates*, the nodes that may own them, best first; a
hash puts iris1 first for `IP`.  `confirm_state` reports that the first candidate owns each VIP, and that node
then writes its Event and its ServiceL2Status.  `wait_for_vips` waits for exactly these VIPs and confirms
them, and `wait_for_l2_statuses` waits for exactly these (node, Service) pairs.
"""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator
from typing import Any

import pytest

from crier.kube import resources
from tests.speaker.controlplane.lab import (
    NODES,
    SPACE,
    Cluster,
    Speaker,
    announcing,
    assigned_event,
    open_cluster,
    running,
    wait_for_events,
    wait_for_l2_statuses,
)
from tests.tools.waiting import until

IP = "10.20.30.2"
EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"


@pytest.fixture
async def cluster(virtual_clock: None) -> AsyncIterator[Cluster]:
    async with open_cluster() as found:
        yield found


def tier(*names: str) -> list[dict[str, Any]]:
    return [{"matchLabels": {"tier": name}} for name in names]


async def advertise(cluster: Cluster, name: str, **spec: Any) -> None:
    """Create the advertisement, or replace its spec: the merge patch removes the fields that are None."""
    if await cluster.get_object(resources.L2_ADVERTISEMENTS, name, SPACE) is None:
        await cluster.make(resources.L2_ADVERTISEMENTS, name, SPACE, spec=spec)
        return
    empty = dict.fromkeys(
        ("ipAddressPools", "ipAddressPoolSelectors", "nodeSelectors", "interfaces", "serviceSelectors")
    )
    await cluster.api.patch(resources.L2_ADVERTISEMENTS, name, {"spec": {**empty, **spec}}, namespace=SPACE)


async def label(cluster: Cluster, name: str, **labels: str | None) -> None:
    await cluster.api.patch(resources.SERVICES, name, {"metadata": {"labels": labels}}, namespace="default")


def candidates(speaker: Speaker, address: str = IP) -> tuple[str, ...]:
    """Return the candidates for the VIP; empty if it is not in the desired state."""
    desired_state = speaker.dataplane.desired_states
    return (
        next((vip.candidates for vip in desired_state[-1].vips if vip.address == address), ())
        if desired_state
        else ()
    )


async def until_candidates(speaker: Speaker, *expected: str, address: str = IP) -> None:
    await until(lambda: candidates(speaker, address) == expected)


def interfaces(speaker: Speaker) -> tuple[str, ...] | None:
    return speaker.dataplane.desired_state.vips[0].interfaces


async def test_a_node_becomes_a_candidate_when_the_selector_matches_it(cluster: Cluster) -> None:
    await advertise(cluster, "all", nodeSelectors=[{"matchLabels": {"announces": "yes"}}])
    await cluster.make_service("web", IP)
    async with running(cluster) as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        assert speaker.dataplane.addresses == ()
        await cluster.api.patch(resources.NODES, "iris2", {"metadata": {"labels": {"announces": "yes"}}})
        await until_candidates(speaker, "iris2")
        metadata = {"labels": {"announces": "yes", "kubernetes.io/hostname": "iris3"}}
        await cluster.make(resources.NODES, "iris3", metadata=metadata)
        await until(lambda: set(candidates(speaker)) == {"iris2", "iris3"})


@pytest.mark.parametrize("how", ["NetworkUnavailable", "NodeExcludeBalancers"])
async def test_the_vip_moves_away_and_returns_to_the_same_node(cluster: Cluster, how: str) -> None:
    await cluster.make_service("web", IP)

    async def exclude(away: bool) -> None:
        if how == "NetworkUnavailable":
            condition = {"type": how, "status": "True" if away else "False"}
            await cluster.set_status(resources.NODES, "iris1", None, {"conditions": [condition]})
        else:
            metadata = {"labels": {EXCLUDED: "" if away else None}}
            await cluster.api.patch(resources.NODES, "iris1", {"metadata": metadata})

    async with running(cluster) as one, running(cluster, node="iris2") as two:
        for away in (False, True, False):
            await exclude(away)
            for speaker in (one, two):
                await until_candidates(speaker, *(("iris2",) if away else ("iris1", "iris2")))
                await speaker.dataplane.confirm_state()
            await wait_for_l2_statuses(cluster, {("iris2" if away else "iris1", "web")})
        # iris1, the default node, has announced the Service twice, and iris2 once.
        await wait_for_events(cluster, assigned_event("web", count=2), assigned_event("web", "iris2"))


async def test_the_interfaces_follow_the_advertisement(cluster: Cluster) -> None:
    await advertise(cluster, "all", interfaces=["eth0"])
    async with announcing(cluster) as speaker:
        network_ids = set()  # nodes name a VIP's network by this hash when they gossip about failed links
        for names in (["eth0"], ["eth1"], ["eth0", "eth1"], None):
            await advertise(cluster, "all", interfaces=names)
            expected = None if names is None else tuple(names)
            await until(lambda: interfaces(speaker) == expected)  # noqa: B023
            network_ids.add(speaker.dataplane.desired_state.vips[0].network_id)
        assert len(network_ids) == 4, "a different hash for each list"


async def test_only_services_matching_both_pool_and_service_selectors_are_announced(cluster: Cluster) -> None:
    await cluster.make_pool("second", "10.20.31.0/24")
    await advertise(cluster, "all", ipAddressPools=["default"], serviceSelectors=tier("front"))
    await cluster.make_service("web", IP)
    await cluster.make_service("elsewhere", "10.20.31.2")
    async with running(cluster) as speaker:
        await until(lambda: speaker.dataplane.desired_states)
        assert speaker.dataplane.addresses == ()
        await label(cluster, "elsewhere", tier="front")
        await label(cluster, "web", tier="front")
        await speaker.wait_for_vips(IP)
        await label(cluster, "web", tier="back")
        await speaker.wait_for_vips()
        await label(cluster, "web", tier="front")
        await speaker.wait_for_vips(IP)


async def test_external_traffic_policy_local_follows_the_endpoints(cluster: Cluster) -> None:
    await cluster.make_service("web", IP, externalTrafficPolicy="Local")
    async with running(cluster) as speaker:
        for nodes in (("iris1",), ("iris2",), ("iris1", "iris2"), ("iris2",)):
            endpoints = [
                {"addresses": [f"10.1.0.{n}"], "nodeName": node, "conditions": {"ready": True}}
                for n, node in enumerate(nodes, 1)
            ]
            await cluster.api.patch(
                resources.ENDPOINT_SLICES, "web-1", {"endpoints": endpoints}, namespace="default"
            )
            await until_candidates(speaker, *nodes)


async def test_a_service_of_another_class_is_not_ours(cluster: Cluster) -> None:
    await cluster.make_service("foreign", "10.20.30.9", loadBalancerClass="foo")
    await cluster.make_service("web", IP)
    async with running(cluster) as ours, running(cluster, "--lb-class=foo", node="iris2") as theirs:
        await ours.wait_for_vips(IP)
        await theirs.wait_for_vips("10.20.30.9")


@pytest.mark.parametrize("how", ["another type", "deleted"])
async def test_a_service_that_ends_loses_its_l2_status_and_its_metric(cluster: Cluster, how: str) -> None:
    async with announcing(cluster) as speaker:
        await wait_for_l2_statuses(cluster, {("iris1", "web")})

        async def announced() -> bool:
            return b'metallb_speaker_announced{service="default/web"' in (await speaker.fetch("/metrics"))[1]

        await until(announced, bool)
        if how == "deleted":
            await cluster.api.delete(resources.SERVICES, "web", namespace="default")
        else:
            patch = {"spec": {"type": "ClusterIP"}}
            await cluster.api.patch(resources.SERVICES, "web", patch, namespace="default")
        await speaker.wait_for_vips()
        await wait_for_l2_statuses(cluster, set())
        await until(announced, lambda found: not found)


async def test_many_changes_of_endpoints_cause_no_new_desired_state(cluster: Cluster) -> None:
    """With the default policy, Cluster, all nodes stay candidates as long as any endpoint is ready."""
    async with announcing(cluster) as speaker:

        async def replace_endpoints(first: int) -> None:
            endpoints = [
                {"addresses": [f"10.1.0.{n}"], "nodeName": node, "conditions": {"ready": ready}}
                for n, (node, ready) in enumerate(itertools.product(NODES, (True, False)), first)
            ]
            await cluster.api.patch(
                resources.ENDPOINT_SLICES, "web-1", {"endpoints": endpoints}, namespace="default"
            )

        await replace_endpoints(1)  # the data plane must learn that the pods are no longer all on one node
        await cluster.rest()
        before = len(speaker.dataplane.desired_states)
        for first in range(21, 200, 20):
            await replace_endpoints(first)
        await cluster.make_service("last", "10.20.30.3")
        await until(lambda: "10.20.30.3" in speaker.dataplane.addresses)
        # Only the new Service causes a desired state.
        assert len(speaker.dataplane.desired_states) == before + 1
        assert candidates(speaker) == ("iris1", "iris2")
