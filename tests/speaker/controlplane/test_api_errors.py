"""Tests that no error of the API is final for the speaker's control plane.

`trial.end_step` records the API's objects.  They must be the same if each kind of request fails once.  The
speaker of iris1 runs with FRR-K8s, so its BGP routes and passwords are among these objects.
"""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import yaml

from crier.kube import resources
from speaker.controlplane.bgp.frr.k8sdocument import FRR_CONFIGURATIONS
from speaker.ipc.messages import InterfaceAddress, NodeAddresses
from tests.speaker.controlplane.lab import SPACE, Cluster, open_cluster, running
from tests.tools.api_errors import STATUSES, Trial, assert_errors_change_nothing

FRR_CRDS = Path(__file__).parent / "bgp/frr/frrk8s-crds.yaml"
OWN_ADDRESS = "192.0.2.1"


async def configure_bgp(cluster: Cluster) -> None:
    for crd in yaml.safe_load_all(FRR_CRDS.read_text()):
        await cluster.api.create(resources.CUSTOM_RESOURCE_DEFINITIONS, crd)
    secret = {"type": "kubernetes.io/basic-auth", "data": {"password": "d29yZA=="}}
    await cluster.make(resources.SECRETS, "tor", SPACE, **secret)
    peer = {"myASN": 65001, "peerASN": 65000, "peerAddress": "10.9.0.1", "passwordSecret": {"name": "tor"}}
    await cluster.make(resources.BGP_PEERS, "tor", SPACE, spec=peer)
    await cluster.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec={})


async def offer_own_address_beside_cilium(cluster: Cluster) -> None:
    """Let a pool offer the node's address.  The speaker must report that this Cilium would cut it off."""
    addresses = [{"type": "InternalIP", "address": OWN_ADDRESS}]
    await cluster.set_status(resources.NODES, "iris1", None, {"addresses": addresses})
    await cluster.make_pool("node", f"{OWN_ADDRESS}/32")
    await cluster.make(resources.NAMESPACES, "cilium")
    pod = {"spec": {"containers": [{"name": "cilium-agent", "image": "cilium:v1.19.1"}]}}
    await cluster.make(resources.DAEMON_SETS, "cilium", "cilium", spec={"template": pod})
    await cluster.make(
        resources.CONFIG_MAPS, "cilium-config", "cilium", data={"kube-proxy-replacement": "true"}
    )


async def story(trial: Trial) -> None:
    async with open_cluster() as cluster:
        await configure_bgp(cluster)
        await offer_own_address_beside_cilium(cluster)
        await cluster.make_service("old", "10.20.30.1")
        cluster.connect = lambda _: trial.connect(cluster.server)
        async with running(cluster, "--bgp-type=frr-k8s", "--pod-failover") as speaker:
            await speaker.dataplane.send(NodeAddresses((InterfaceAddress(OWN_ADDRESS, "eth0"),)))
            await speaker.wait_for_vips("10.20.30.1")
            await trial.end_step("start")
            assert "1.19.1" in str(await cluster.list_objects(resources.LEASES))

            await cluster.make_service("new", "10.20.30.2")
            await cluster.api.delete(resources.SERVICES, "old", namespace="default")
            await trio.sleep(2)
            await speaker.wait_for_vips("10.20.30.2")
            await speaker.dataplane.report_event("taken", "10.20.30.9", "a printer", "02:00:00:00:00:09")
            await trial.end_step("Services change")
            assert "10.20.30.2/32" in str(await cluster.list_objects(FRR_CONFIGURATIONS))
            assert len(await cluster.list_objects(resources.SERVICE_L2_STATUSES)) == 1

            await cluster.api.delete(resources.BGP_PEERS, "tor", namespace=SPACE)
            await cluster.make_pool("overlapping", "10.20.30.0/25")
            await trial.end_step("the configuration changes", 40)


@pytest.mark.parametrize("status", STATUSES)
def test_the_result_is_the_same_if_each_kind_of_request_fails_once(status, monkeypatch):
    monkeypatch.setattr("speaker.features.node_entries.feature.read_listening_ports", lambda _: set())
    assert_errors_change_nothing(story, status)
