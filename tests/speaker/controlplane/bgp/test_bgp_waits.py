"""Tests that a peer's first routes wait for kube-proxy and for BFD, and that no wait withdraws a route.

The control plane of iris1 runs with the BGPPeer `tor`, which has graceful restart.  iris2 is a healthy node.
Both would announce `web`, and only iris1 the `Local` Service `solo`.  `node.start` starts a speaker, and its
first start is a boot.  `Backend` stands for the sessions: `report` sets the state of one, and `history` has
the Services that each call of `apply` has given to `tor`.  `node.has_kube_proxy` is iris1's kube-proxy.
"""

from __future__ import annotations

import pytest
import trio

from crier.kube import resources
from speaker.controlplane.bgp.waits import BFD_WAIT, FRR_BFD_WAIT, KUBE_PROXY_WAIT
from speaker.installation import Installation
from speaker.ipc.messages import KubeProxyState
from tests.speaker.controlplane.bgp import bgp_node
from tests.speaker.controlplane.bgp.bgp_node import TOR
from tests.speaker.controlplane.lab import SPACE, settings
from tests.tools.waiting import until

node = bgp_node.node
BOTH, ONLY_SOLO = {"web", "solo"}, {"solo"}
both_backends = pytest.mark.parametrize("bgp_type", ["native", "frr"])


# ------------------------------------------------------------------------------------------------ kube-proxy


@both_backends
async def test_after_a_boot_only_the_routes_of_other_nodes_wait_for_kube_proxy(node, bgp_type):
    node.has_kube_proxy = False
    async with node.start(bgp_type) as backend:
        await trio.sleep(5)
        assert all(each == ONLY_SOLO for each in backend.history)
        assert not backend.incomplete, "the end-of-RIB removes the stale routes from before the boot"
        assert [each.waits_until for each in node.speaker.program.bgp.sessions] == [
            "kube-proxy has written its rules"
        ]
        node.has_kube_proxy = True
        await until(lambda: KubeProxyState(works=True) in node.speaker.dataplane.received)
        await node.report_members()
        assert backend.services["tor"] == BOTH


@pytest.fixture
async def syns(node, monkeypatch):
    """Give `web` a pod on iris2.  The list has the SYNs' targets, and `error` is their result."""

    class Syns(list):
        error = TimeoutError()

    async def send(address, port, timeout, *, half_open):
        sent.append((address, port, half_open))
        return sent.error

    sent = Syns()
    monkeypatch.setattr("speaker.controlplane.bgp.pod_network.find_connect_error", send)
    pods = [
        {"addresses": ["10.1.0.1"], "nodeName": "iris1"},
        {"addresses": ["10.2.0.1"], "nodeName": "iris2"},
    ]
    change = {"endpoints": pods, "ports": [{"port": 8080}]}
    await node.cluster.api.patch(resources.ENDPOINT_SLICES, "web-1", change, namespace="default")
    return sent


@pytest.mark.parametrize("reply", [None, ConnectionRefusedError()])
async def test_after_a_boot_the_routes_wait_until_a_pod_on_another_node_replies(node, syns, reply):
    async with node.start() as backend:
        await trio.sleep(15)
        assert all(each == ONLY_SOLO for each in backend.history)
        assert set(syns) == {("10.2.0.1", 8080, True)}
        syns.error = reply
        await trio.sleep(1)
        assert backend.services["tor"] == BOTH


async def test_the_wait_for_the_pod_network_has_a_limit_and_skips_restarts(node, syns):
    async with node.start() as backend:
        await trio.sleep(KUBE_PROXY_WAIT + 1)
        assert backend.services["tor"] == BOTH
    syns.clear()
    async with node.start() as backend:
        assert all(each == BOTH for each in backend.history)
        assert not syns


async def test_the_pods_of_a_dead_node_cause_no_wait(node, syns):
    async with node.start():
        await node.report_members(is_other_alive=False)
        await trio.sleep(1)
        assert [each.waits_until for each in node.speaker.program.bgp.sessions] == [""]


async def test_the_wait_for_kube_proxy_has_a_limit(node):
    node.has_kube_proxy = False
    async with node.start() as backend:
        await trio.sleep(KUBE_PROXY_WAIT - 3)
        assert backend.services["tor"] == ONLY_SOLO
        await trio.sleep(4)
        assert backend.services["tor"] == BOTH


async def test_no_route_waits_once_the_other_node_has_died(node):
    node.has_kube_proxy = False
    async with node.start() as backend:
        await node.report_members(is_other_alive=False, lacks_kube_proxy=True)
        assert backend.services["tor"] == BOTH


async def test_without_any_kube_proxy_the_routes_wait_only_for_gossip(node):
    """That is a cluster with an eBPF plugin, or one whose nodes boot together."""
    node.has_kube_proxy = False
    async with node.start(joins=False) as backend:
        assert (backend.services["tor"], backend.incomplete) == (ONLY_SOLO, {"tor"})
        await node.report_members()
        assert backend.services["tor"] == BOTH
        await node.report_members(lacks_kube_proxy=True)  # the other node's kube-proxy is the first
        assert backend.services["tor"] == ONLY_SOLO


@both_backends
async def test_a_restart_beside_a_restart_of_kube_proxy_withdraws_nothing(node, bgp_type):
    async with node.start(bgp_type):
        pass
    node.has_kube_proxy = False
    async with node.start(bgp_type) as backend:
        await trio.sleep(5)
        assert all(each == BOTH for each in backend.history)


async def test_a_restart_during_the_wait_goes_on_waiting(node):
    node.has_kube_proxy = False
    for _ in range(2):
        async with node.start() as backend:
            assert backend.services["tor"] == ONLY_SOLO
            Installation.of(settings("iris1", node.flag)).state_file.touch()


async def test_an_upgrade_from_a_speaker_without_the_record_is_no_boot(node):
    Installation.of(settings("iris1", node.flag)).state_file.touch()
    node.has_kube_proxy = False
    async with node.start() as backend:
        assert backend.services["tor"] == BOTH


@pytest.mark.parametrize(("is_graceful", "announced"), [(True, BOTH), (False, ONLY_SOLO)])
async def test_without_a_directory_routes_wait_only_if_the_router_has_none(node, is_graceful, announced):
    node.flag, node.has_kube_proxy = f"{node.flag}/missing", False
    await node.edit_peer(enableGracefulRestart=is_graceful)
    async with node.start() as backend:
        assert backend.services["tor"] == announced


# ------------------------------------------------------------------------------------------------------- BFD


async def test_each_new_session_waits_for_its_bfd_and_delays_the_end_of_rib(node):
    await node.edit_peer(bfdProfile="bfd")
    async with node.start() as backend:
        for _ in range(2):
            assert await backend.report("Active") == ONLY_SOLO
            await trio.sleep(10 * BFD_WAIT)  # the limit counts from the session's start
            assert await backend.report("Established") == ONLY_SOLO
            assert backend.incomplete == {"tor"}
            assert await backend.report("Established", "Up") == BOTH
            assert not backend.incomplete
            assert await backend.report("Established", "AdminDown") == BOTH


async def test_a_router_that_never_brings_bfd_up_delays_only_the_first_session(node):
    await node.edit_peer(bfdProfile="bfd")
    async with node.start() as backend:
        assert await backend.report("Established") == ONLY_SOLO
        await trio.sleep(BFD_WAIT)
        assert backend.services["tor"] == BOTH
        assert await backend.report("Active") == await backend.report("Established") == BOTH
        await backend.report("Established", "Up")
        assert await backend.report("Active") == ONLY_SOLO


async def test_each_peer_waits_alone_and_only_for_a_router_that_another_node_has(node):
    await node.edit_peer(bfdProfile="bfd")
    only_iris1 = [{"matchLabels": {"kubernetes.io/hostname": "iris1"}}]
    for name, number, more in (("second", 253, {}), ("own", 252, {"nodeSelectors": only_iris1})):
        spec = TOR | {"peerAddress": f"192.0.2.{number}", "bfdProfile": "bfd", **more}
        await node.cluster.make(resources.BGP_PEERS, name, SPACE, spec=spec)
    async with node.start() as backend:
        await backend.report("Established", "Up")
        assert backend.services == {"tor": BOTH, "second": ONLY_SOLO, "own": BOTH}


@both_backends
async def test_turning_bfd_on_withdraws_nothing(node, bgp_type):
    async with node.start(bgp_type) as backend:
        await backend.report("Established")
        await node.edit_peer(bfdProfile="bfd")
        await until(lambda: backend.peers[0].bfd)
        await trio.sleep(1)
        assert all(each == BOTH for each in backend.history)


@pytest.mark.parametrize("comes_up", [True, False])
async def test_with_frr_only_a_boot_waits_for_bfd(node, comes_up):
    await node.edit_peer(bfdProfile="bfd")
    async with node.start("frr") as backend:
        assert backend.services["tor"] == ONLY_SOLO
        if comes_up:
            await backend.report("Established", "Up")
        else:
            await trio.sleep(FRR_BFD_WAIT + 1)
        assert backend.services["tor"] == await backend.report("Idle") == BOTH
    async with node.start("frr") as backend:
        assert all(each == BOTH for each in backend.history)
