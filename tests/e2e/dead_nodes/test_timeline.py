"""Checks with a real kube-proxy what happens to open flows and to proxies while a pod's node is silent.

The Service `app` has the pods `survivor` and `victim`, and `single` has only `victim`.  The headless Service
`shards` has `shard` on the victim's node, and `twin`.  The observer has the VIPs, the pod `caller`, and the
pods `proxy` and `denied` of an ingress controller.  The tests share one lab.
"""

from contextlib import ExitStack
from typing import NamedTuple

import pytest
import trio

from lab.cluster import STOP_TIMEOUT
from lab.host import netns
from tests.e2e.dead_nodes.clients import Target, ask
from tests.e2e.dead_nodes.resets import ask_until_reset, assert_untouched, wait_for_reset
from tests.e2e.dead_nodes.servers import TARGET_PORTS
from tests.e2e.dead_nodes.services import LOAD_BALANCER, Endpoint, Pod, Port, Service
from tests.e2e.dead_nodes.site import OBSERVER, Addresses, Site, open_site
from tests.tools.waiting import eventually, wait_until

pytestmark = pytest.mark.system

VICTIM, WITNESS = "node-3", "node-4"
INSIDE = "caller", OBSERVER
ATTEMPT = 0.5
"""Seconds for which one of several attempts waits for a reply."""


class Shop(NamedTuple):
    site: Site
    pods: dict[str, Pod]
    addresses: dict[str, Addresses]
    flows: ExitStack

    def list_paths(self, service):
        """Return a client and an address for each way to a Service, in both IP families."""
        cluster_ips, vips = self.addresses[service]
        inside = [(client, address) for client in INSIDE for address in cluster_ips]
        return [*inside, *(("lan", vip) for vip in vips)]

    def open_flow(self, client, target, pod):
        """Open flows until one reaches this pod, and return that one."""
        for attempt in eventually(OSError):
            with attempt, ExitStack() as stack:
                flow = stack.enter_context(self.site.clients[client].connect(target, ATTEMPT))
                assert ask(flow, ATTEMPT).pod == pod
                self.flows.push(stack.pop_all())
        return flow

    def open_flows(self, service, protocol, pod="victim", clients=(*INSIDE, "lan")):
        paths = [each for each in self.list_paths(service) if each[0] in clients]
        return [self.open_flow(client, Target(address, 80, protocol), pod) for client, address in paths]

    def list_pod_targets(self, pod="victim"):
        return [Target(address, TARGET_PORTS[0]) for address in self.pods[pod].addresses]

    def open_flows_of_proxy(self, pod):
        """Let the proxy connect to the victim's addresses, until it reaches this pod there."""
        return [self.open_flow("proxy", target, pod) for target in self.list_pod_targets()]

    def find_pods_at_victim(self, client):
        """Return the pods that a client reaches at the victim's addresses."""
        replies = self.site.clients[client].sample(self.list_pod_targets(), 5)
        return {reply.pod for each in replies.values() for reply in each}


@pytest.fixture(scope="module", params=["routed pods", "pods on a bridge"])
def shared_shop(kube_programs, request):
    with open_site(kube_programs, 4, {}, has_bridges="bridge" in request.param) as site:
        nodes = dict.fromkeys(["caller", "proxy", "denied"], OBSERVER)
        nodes |= {
            "survivor": "node-2",
            "victim": VICTIM,
            "witness": WITNESS,
            "shard": VICTIM,
            "twin": "node-2",
        }
        pods = {name: site.start_pod(name, node) for name, node in nodes.items()}

        def select_pods(*names):
            return tuple(Endpoint(pods[name]) for name in names)

        other_port, traefik = (Port(80, "TCP", TARGET_PORTS[1]),), {"app.kubernetes.io/name": "traefik"}
        addresses = site.create(
            Service("app", select_pods("survivor", "victim"), spec=LOAD_BALANCER),
            Service("single", select_pods("victim"), other_port, spec=LOAD_BALANCER),
            Service("clock", select_pods("survivor", "witness"), other_port, spec=LOAD_BALANCER),
            Service("shards", select_pods("shard", "twin"), spec={"clusterIP": "None"}),
            Service("ingress", select_pods("proxy", "denied"), spec=LOAD_BALANCER, labels=traefik),
        )
        pairs = zip(("ip", "ip6"), pods["denied"].addresses, pods["survivor"].addresses, strict=True)
        drops = "".join(f"{ip} saddr {source} {ip} daddr {pod} drop; " for ip, source, pod in pairs)
        policy = f"table inet deny {{ chain forward {{ type filter hook forward priority 0; {drops} }}; }}"
        netns.nft(site.lan.nodes[OBSERVER].netns, policy)
        yield site, pods, addresses


@pytest.fixture
def shop(shared_shop, request):
    """Gives each test speakers with the settings in its parameter, and VIPs that are on the observer."""
    site, _, addresses = shared_shop
    variables = getattr(request, "param", {})
    if variables != site.variables or not site.speaker(OBSERVER).running:
        site.restart_speakers(variables)
    site.wait_until_whole()
    wait_until(
        lambda: {each["address"] for each in trio.run(site.status, OBSERVER)["vips"] if each["answering"]},
        lambda answering: answering == {vip for each in addresses.values() for vip in each.vips},
    )
    with ExitStack() as flows:
        yield Shop(*shared_shop, flows)


def wait_until_left(connections, datagrams):
    for connection in connections:
        wait_for_reset(connection)
    for flow in datagrams:
        for attempt in eventually(TimeoutError):
            with attempt:
                assert ask(flow, ATTEMPT).pod == "survivor"


def test_open_flows_to_a_vip_leave_a_dead_pod_unless_it_is_the_only_one_and_the_others_stay(shop):
    idle, busy, datagrams = (shop.open_flows("app", each, clients=["lan"]) for each in ("TCP", "TCP", "UDP"))
    pooled = shop.open_flows_of_proxy("victim")
    healthy = [*shop.open_flows("app", "TCP", "survivor"), *shop.open_flows("app", "UDP", "survivor")]
    staying = shop.open_flows("single", "TCP")
    staying += [flow for each in ("TCP", "UDP") for flow in shop.open_flows("app", each, clients=INSIDE)]
    to_shard = [shop.open_flow("proxy", each, "shard") for each in shop.list_pod_targets("shard")]
    with shop.site.cut_off(VICTIM):
        for connection in busy:
            connection.send(b"?")
        wait_until_left([*idle, *busy, *pooled], datagrams)
        assert_untouched(healthy, "survivor")
    assert_untouched(staying)
    assert_untouched(to_shard, "shard")


def test_flows_to_a_cluster_ip_and_to_a_shard_end_when_kubernetes_notices(shop):
    connections, datagrams = (shop.open_flows("app", each, clients=INSIDE) for each in ("TCP", "UDP"))
    connections += [shop.open_flow("proxy", each, "shard") for each in shop.list_pod_targets("shard")]
    to_vips = shop.open_flows("app", "TCP", clients=["lan"])
    with shop.site.cut_off(VICTIM):
        wait_until_left(to_vips, [])
        with shop.site.noticed(VICTIM):
            wait_until_left(connections, datagrams)


def test_only_a_proxy_is_redirected_within_its_policy_and_until_the_node_returns(shop):
    shop.open_flow("denied", shop.list_pod_targets()[0], "victim")
    with shop.site.cut_off(VICTIM):
        redirected = shop.open_flows_of_proxy("survivor")
        assert {ask(connection).source for connection in redirected} == {*shop.pods["proxy"].addresses}
        for client in ("caller", "denied", OBSERVER):
            assert shop.find_pods_at_victim(client) == set(), client
    for connection in redirected:
        wait_for_reset(connection)
    shop.site.wait_until_whole()
    shop.open_flows_of_proxy("victim")
    assert "survivor" not in shop.find_pods_at_victim("proxy")


def test_a_node_without_gossip_and_pings_loses_only_new_flows(shop):
    """Another node dies later.  When its connections are reset, the first node's time has run out, too."""
    flows = [*shop.open_flows("app", "TCP"), *shop.open_flows("app", "UDP")]
    flows += shop.open_flows_of_proxy("victim")
    doomed = shop.open_flows("clock", "TCP", "witness", ["lan"])
    with shop.site.without_gossip_and_pings(VICTIM):
        shop.site.wait_until_avoided(VICTIM)
        shop.site.wait_until_down(VICTIM)  # or the observer would lose half of the nodes together
        with shop.site.cut_off(WITNESS):
            for connection in doomed:
                wait_for_reset(connection)
            assert "survivor" not in shop.find_pods_at_victim("proxy")
            assert_untouched(flows)
            shop.site.wait_until_avoided(VICTIM, WITNESS)


def test_a_killed_speaker_leaves_no_redirect_and_the_uninstallation_no_table(shop):
    site = shop.site
    with site.cut_off(VICTIM):
        redirected = shop.open_flows_of_proxy("survivor")
        site.kill_speaker(OBSERVER)
        trio.run(site.speaker(OBSERVER).wait, STOP_TIMEOUT)
        for connection in redirected:
            ask_until_reset(connection)
        assert shop.find_pods_at_victim("proxy") == set()
    shop.open_flows("app", "TCP")  # kube-proxy decides again
    assert site.has_table()
    site.start_speaker(OBSERVER, {"CRIER_REMOVE_BPF": "true"})
    wait_until(lambda: not site.has_table())
    trio.run(site.stop_speaker, OBSERVER)


@pytest.mark.parametrize("shop", [{"CRIER_CONNECTION_WAIT": "600"}], indirect=True, ids=["patient"])
@pytest.mark.long
def test_redirects_and_open_flows_wait_for_the_connection_wait(shop):
    flows = [*shop.open_flows("app", "TCP"), *shop.open_flows("app", "UDP")]
    flows += shop.open_flows_of_proxy("victim")
    with shop.site.cut_off(VICTIM):
        shop.site.wait_until_avoided(VICTIM)
        shop.site.wait_until_down(VICTIM)
        assert shop.find_pods_at_victim("proxy") == set()
    shop.open_flows_of_proxy("victim")
    assert_untouched(flows)


@pytest.mark.parametrize("shop", [{"CRIER_EARLY_RESETS_IN_CLUSTER": "true"}], indirect=True, ids=["early"])
@pytest.mark.long
def test_with_early_resets_no_flow_waits_for_kubernetes(shop):
    connections, datagrams = (shop.open_flows("app", each) for each in ("TCP", "UDP"))
    connections += [shop.open_flow("proxy", each, "shard") for each in shop.list_pod_targets("shard")]
    with shop.site.cut_off(VICTIM):
        wait_until_left(connections, datagrams)
