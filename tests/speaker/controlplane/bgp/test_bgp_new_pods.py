"""Tests that the route for a `Local` Service's first pod on a node waits until kube-proxy knows that pod.

The control plane of node iris1 runs with a BGPPeer.  iris2 is another healthy node.  kube-proxy's health
check of the Service gives `kube_proxy.state`: "unhealthy" (no pod), "works", or "absent" (nothing listens).
A route waits only while the state is "unhealthy" and another node announces it, for up to `MAX_WAIT` (30 s).
"""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from crier.kube import resources
from crier.net import kube_proxy as kube_proxy_client
from speaker.controlplane.bgp.new_pods import MAX_WAIT, NewPods
from speaker.ipc.messages import Members, MemberStatus
from tests.speaker.controlplane.bgp.builders import cluster_view
from tests.speaker.controlplane.builders import endpoint, service, slice_of
from tests.speaker.controlplane.lab import SPACE, open_cluster, running

NODE_ADDRESS, HEALTH_CHECK_PORT = "192.0.2.1", 30123


@pytest.fixture
def kube_proxy(monkeypatch):
    fake = SimpleNamespace(state="unhealthy", body="")

    async def http_get(host, port, path):
        await trio.sleep(0.01)
        return kube_proxy_client.Reply(
            fake.state if (host, port) == (NODE_ADDRESS, HEALTH_CHECK_PORT) else "absent", fake.body
        )

    monkeypatch.setattr(kube_proxy_client, "http_get", http_get)
    return fake


@pytest.fixture
async def cluster(virtual_clock, kube_proxy):
    async with open_cluster() as cluster:
        ready = [{"type": "Ready", "status": "True"}]
        addresses = [{"type": "InternalIP", "address": NODE_ADDRESS}]
        await cluster.set_status(
            resources.NODES, "iris1", None, {"conditions": ready, "addresses": addresses}
        )
        await cluster.set_status(resources.NODES, "iris2", None, {"conditions": ready})
        peer = {"myASN": 64500, "peerASN": 65000, "peerAddress": "127.0.0.1", "peerPort": 1}
        await cluster.make(resources.BGP_PEERS, "tor", SPACE, spec=peer)
        await cluster.make(resources.BGP_ADVERTISEMENTS, "all", SPACE, spec={})
        await cluster.make_service(
            "web", "10.20.30.2", externalTrafficPolicy="Local", healthCheckNodePort=HEALTH_CHECK_PORT
        )
        yield cluster


async def set_pods(cluster, *nodes):
    endpoints = [{"addresses": ["10.1.0.1"], "nodeName": node} for node in nodes]
    await cluster.api.patch(resources.ENDPOINT_SLICES, "web-1", {"endpoints": endpoints}, namespace="default")


@pytest.fixture
async def speaker(cluster):
    """The speaker of iris1, while the only pod is on iris2."""
    await set_pods(cluster, "iris2")
    async with running(cluster) as speaker:
        await join_iris2(speaker)
        assert not await is_announced(speaker)
        yield speaker


async def join_iris2(speaker):
    members = (MemberStatus(name, "192.0.2.9", 7946, "alive", reachable=True) for name in ("iris1", "iris2"))
    await speaker.dataplane.send(Members(tuple(members), joined=True))


async def is_announced(speaker, after=3):
    await trio.sleep(after)
    return "default/web" in speaker.program.bgp.announced


@pytest.mark.parametrize("next_state", ["works", "absent"])
async def test_the_route_waits_while_kube_proxy_says_that_it_has_no_pod(
    cluster, speaker, kube_proxy, next_state
):
    await set_pods(cluster, "iris1", "iris2")
    assert not await is_announced(speaker)
    kube_proxy.state = next_state
    assert await is_announced(speaker)


async def test_a_health_check_that_never_passes_only_delays_the_route(cluster, speaker):
    await set_pods(cluster, "iris1", "iris2")
    assert not await is_announced(speaker, after=MAX_WAIT - 3)
    assert await is_announced(speaker, after=6)


@pytest.mark.parametrize(
    ("body", "waits"),
    [
        pytest.param('{"localEndpoints": 0, "serviceProxyHealthy": true}', True, id="no pod"),
        pytest.param('{"localEndpoints": 1, "serviceProxyHealthy": false}', False, id="unhealthy kube-proxy"),
        pytest.param("Not Found", False, id="another program"),
    ],
)
async def test_after_a_start_a_route_waits_only_if_kube_proxy_counts_no_pod(cluster, kube_proxy, body, waits):
    """Otherwise a rolling update could withdraw working routes on all nodes."""
    kube_proxy.body = body
    await set_pods(cluster, "iris1", "iris2")
    async with running(cluster) as speaker:
        await join_iris2(speaker)
        assert await is_announced(speaker) != waits
        kube_proxy.state = "works"
        assert await is_announced(speaker)


@pytest.mark.parametrize(("ipv6", "counts_none"), [("works", False), ("silent", False), ("absent", True)])
async def test_a_pod_in_the_other_ip_family_keeps_the_route(monkeypatch, ipv6, counts_none):
    async def http_get(host, port, path):
        if host == NODE_ADDRESS:
            return kube_proxy_client.Reply("unhealthy", '{"localEndpoints": 0}')
        return kube_proxy_client.Reply(ipv6)

    monkeypatch.setattr(kube_proxy_client, "http_get", http_get)
    hosts = (NODE_ADDRESS, "2001:db8::1")
    assert await kube_proxy_client.counts_no_local_endpoints(hosts, HEALTH_CHECK_PORT) == counts_none


async def test_after_a_start_a_terminating_pod_keeps_its_route(cluster, kube_proxy):
    """kube-proxy does not count that pod, but still serves its connections."""
    kube_proxy.body = '{"localEndpoints": 0}'
    terminating = {"ready": False, "serving": True, "terminating": True}
    endpoints = [
        {"addresses": ["10.1.0.1"], "nodeName": "iris1", "conditions": terminating},
        {"addresses": ["10.1.0.2"], "nodeName": "iris2"},
    ]
    await cluster.api.patch(resources.ENDPOINT_SLICES, "web-1", {"endpoints": endpoints}, namespace="default")
    async with running(cluster) as speaker:
        await join_iris2(speaker)
        assert await is_announced(speaker)


async def test_the_only_route_does_not_wait(cluster, speaker):
    await set_pods(cluster, "iris1", "iris2")
    assert not await is_announced(speaker)
    await set_pods(cluster, "iris1")
    assert await is_announced(speaker)


@pytest.mark.parametrize(
    ("pods", "changed", "waits"),
    [
        pytest.param(["b", "ab"], {}, True, id="the first pod"),
        pytest.param(["ab", "aab"], {}, False, id="a second pod"),  # a has a pod from the start
        pytest.param(["b", "ab", "b"], {}, False, id="the pod has gone"),
        pytest.param(["b", "ab", "ab"], {"external_traffic_policy": "Cluster"}, False, id="no longer Local"),
        pytest.param(["b", "ab"], {"health_check_node_port": 0}, False, id="no health check"),
    ],
)
async def test_only_the_first_pod_on_the_node_waits(pods, changed, waits):
    """`pods`: successive states, with a letter for each pod's node.  In the last, the Service is changed."""
    new_pods = NewPods("a", replan=lambda: None)  # on node a; `find_waiting` returns the waiting Services
    web = replace(service("web", local=True), health_check_node_port=HEALTH_CHECK_PORT)
    for nodes, each in zip(pods, [web] * (len(pods) - 1) + [replace(web, **changed)], strict=True):
        waiting = new_pods.find_waiting(cluster_view(each, slices=[slice_of("web", *map(endpoint, nodes))]))
    assert bool(waiting) == waits


async def test_a_pod_is_new_only_once(kube_proxy, autojump_clock, nursery):
    new_pods = NewPods("a", replan=lambda: None)
    nursery.start_soon(new_pods.run)
    web = replace(service("web", local=True), health_check_node_port=HEALTH_CHECK_PORT)
    for nodes, waits in (("b", False), ("ab", True), ("abb", False)):
        waiting = new_pods.find_waiting(cluster_view(web, slices=[slice_of("web", *map(endpoint, nodes))]))
        assert bool(waiting) == waits
        await trio.sleep(1)  # the wait ends, because `cluster_view` gives node a no address to check


async def test_a_service_may_be_deleted_while_it_waits(cluster, speaker):
    await set_pods(cluster, "iris1", "iris2")
    assert not await is_announced(speaker)
    await cluster.api.delete(resources.SERVICES, "web", namespace="default")
    await cluster.make_service("mail", "10.20.30.3")  # policy Cluster, so its route never waits
    await trio.sleep(3)
    assert list(speaker.program.bgp.announced) == ["default/mail"]
