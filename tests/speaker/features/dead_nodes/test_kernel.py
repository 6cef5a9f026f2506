"""Tests the table in a real kernel, on a node that routes between a host of clients and the host of all pods.

Client 2 is a proxy's pod, client 9 another pod, client 130 is outside the cluster, and client 1 is the node.
The node has the rules of a kube-proxy that always chooses pod 3, and does not admit client 9 to the VIP.  It
forwards only what DNAT has translated, and packets for pod 3.  `send` returns the pod at which a flow's
packet arrives.  A pod replies only if asked to.
"""

import selectors
import socket
from contextlib import ExitStack
from ipaddress import ip_address, ip_network

import pytest
import trio

from crier.net import conntrack, prompts
from crier.net.kube_proxy_state import ProxyConfig
from crier.net.nftables import lease
from lab.host import netns, run_directory
from lab.node.pod_network import filter_bridges
from speaker.features.dead_nodes import flows, kernel, probes, rules
from speaker.features.dead_nodes.plan import Plan
from speaker.features.dead_nodes.timeline import Phase
from tests.speaker.features.dead_nodes.builders import VIP4, VIP6, endpoint_slice, ingress, plan, pod, service
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = pytest.mark.netns

MARK = 1 << 15
TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
NODE, PROXY_POD, POD, OUTSIDER = 1, 2, 9, 130
POD_RANGES = ip_network("10.1.0.0/25"), ip_network("fd00:1::/120")
CLUSTER_IPS = {VIP4: "192.0.2.96", VIP6: "2001:db8::96"}
PORTS = [
    {"name": f"p{number}", "protocol": protocol, "port": port}
    for number, (protocol, port) in enumerate((("TCP", 80), ("UDP", 80), ("UDP", 53)))
]
PROXY = f"""table inet proxy {{
  chain services {{
    ip saddr 10.1.0.9 ip daddr {VIP4} return
    ip6 saddr fd00:1::9 ip6 daddr {VIP6} return
    ip daddr 192.0.2.0/24 meta l4proto {{ tcp, udp }} meta mark set {MARK} dnat ip to 10.2.0.3:8080
    ip6 daddr 2001:db8::/64 meta l4proto {{ tcp, udp }} meta mark set {MARK} dnat ip6 to [fd00:2::3]:8080
  }}
  chain in {{ type nat hook prerouting priority -100; jump services; }}
  chain out {{ type nat hook output priority -100; jump services; }}
  chain snat_ {{ type nat hook postrouting priority 100; meta mark {MARK} masquerade; }}
  chain pass {{ type filter hook forward priority 0; policy drop
    limit rate over 2000/second burst 500 packets drop
    ct status dnat accept; ct state established,related accept
    ip daddr 10.2.0.3 accept; ip6 daddr fd00:2::3 accept
  }}
}}"""


def host(vip, network, number):
    return f"10.{network}.0.{number}" if vip == VIP4 else f"fd00:{network}::{number}"


def add_addresses(link, network, *numbers):
    yield f"link set {link} up"
    for number in numbers:
        yield f"addr add {host(VIP4, network, number)}/24 dev {link}"
        yield f"addr add {host(VIP6, network, number)}/64 dev {link} nodad"


class Network:
    def __init__(self, run, stack, vip):
        self._stack, self.vip, self.family = stack, vip, socket.AF_INET if vip == VIP4 else socket.AF_INET6
        self.cluster_ip, self.dead_pod = CLUSTER_IPS[vip], host(vip, 2, 3)
        self.client, self.node, self.pods = map(run.netns, ("client", "node", "pods"))
        for name in (self.client, self.node, self.pods):
            netns.add(name)
            netns.set_sysctls(name, {"ipv6/conf/default/accept_dad": 0})
        netns.set_sysctls(self.node, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        hosts = (self.client, (PROXY_POD, POD, OUTSIDER)), (self.pods, (3, 4, 5))
        for network, (name, numbers) in enumerate(hosts, 1):
            link = f"link add lan{network} type veth peer name eth0 netns {name}"
            netns.ip(self.node, link, *add_addresses(f"lan{network}", network, 1))
            gateway = f"route add default via {host(vip, network, 1)}"
            netns.ip(name, *add_addresses("eth0", network, *numbers), gateway)
        netns.ip(
            self.node, "link set lo up", *(f"route add {each} dev lan1" for each in (vip, self.cluster_ip))
        )
        netns.nft(self.node, PROXY)
        self.kernel = kernel.Kernel("crier-test", lambda: None, lambda *_: None)
        self._servers = stack.enter_context(selectors.DefaultSelector())
        for number in (3, 4, 5):
            for kind in (TCP, UDP):
                server = self._open(self.pods, kind, host(vip, 2, number), 8080)
                if kind == TCP:
                    server.listen()
                self._servers.register(server, selectors.EVENT_READ, number)

    def _open(self, space, kind, address, port=0):
        sock = self._stack.enter_context(netns.open_socket(space, self.family, kind))
        sock.settimeout(PATIENCE)
        sock.bind((address, port))
        return sock

    def open_flow(self, kind=UDP, source=PROXY_POD, target=None, port=80, *, waits=True):
        """Open a flow, by default to the VIP.  The sources 3 to 5 are the Service's own pods."""
        space, network = (self.pods, 2) if 3 <= source <= 5 else (self.client, 1)
        sock = self._open(self.node if source == NODE else space, kind, host(self.vip, network, source))
        sock.settimeout(PATIENCE if waits else 0)
        sock.connect_ex((target or self.vip, port))
        return sock

    def receive(self, flow, *, replies=False):
        """Return the pod at which a flow arrives, and whether it is masqueraded."""
        ((key, _),) = self._servers.select(PATIENCE)
        if flow.type == TCP:
            self.accepted, sender = key.fileobj.accept()
            self._stack.enter_context(self.accepted).settimeout(PATIENCE)
        else:
            _, sender = key.fileobj.recvfrom(9)
        if replies:
            key.fileobj.sendto(b"!", sender)
            assert flow.recv(9) == b"!"
        return key.data, ip_address(sender[0]) == ip_address(host(self.vip, 2, 1))

    def send(self, flow, *, replies=False):
        flow.send(b"?")
        return self.receive(flow, replies=replies)[0]

    def list_outcomes(self, *arguments):
        flows = (self.open_flow(*arguments) for _ in range(40))
        return {self.receive(each) for each in flows if each.send(b"?")}

    def list_chosen_pods(self, *arguments):
        return {pod for pod, _ in self.list_outcomes(*arguments)}

    def on_node(self, work, *arguments):
        """Run an asynchronous function, whose worker threads must be in the node's namespace, too."""

        async def run_sync(function, *arguments):
            return function(*arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(trio.to_thread, "run_sync", run_sync)
            return netns.inside(self.node, lambda: trio.run(work, *arguments))

    def avoid(self, *dead, phase=Phase.SILENT, config=None, moves_flows=False, **spec):
        """Write the rules for the nodes of these pods, as with --early-resets-in-cluster."""
        pods = [pod(host(self.vip, 2, number), f"node-{number}") for number in (3, 4, 5)]
        proxy, proxy_pods = ingress(pod(host(self.vip, 1, PROXY_POD), "node-1"))
        slices = [endpoint_slice(pods, ports=[{**each, "port": 8080} for each in PORTS]), proxy_pods]
        services = [service(vips=[self.vip], ports=PORTS, clusterIPs=[self.cluster_ip], **spec), proxy]
        planned = None
        for each in (Phase.SILENT, phase):
            planned = plan(
                services, slices, {f"node-{number}": each for number in dead}, planned, early_resets=True
            )
        config = ProxyConfig(**{"masquerade_mark": MARK, "cluster_cidrs": POD_RANGES, **(config or {})})
        self.on_node(self.kernel.write, planned, rules.Node(config, POD_RANGES))
        self.detours = planned.detours
        if moves_flows:
            self.remainder = netns.inside(self.node, lambda: flows.apply_detours(planned.detours))

    def drop_on_pods(self, match):
        netns.nft(
            self.pods,
            f"table inet drop_ {{ chain in {{ type filter hook input priority 0; {match} drop; }}; }}",
        )

    def list_rules(self, space=None):
        return netns.run("nsenter", f"--net={netns.path(space or self.node)}", "nft", "list", "ruleset")


@pytest.fixture(params=[VIP4, VIP6])
def network(request):
    with run_directory.create() as run, ExitStack() as stack:
        made = Network(run, stack, request.param)
        yield made
        made.on_node(made.kernel.close)
        assert "crier-test" not in made.list_rules()


def assert_reset(connection):
    with pytest.raises(ConnectionResetError):
        connection.recv(9)


def test_new_flows_go_to_all_living_pods_until_the_lease_ends(network):
    assert network.list_chosen_pods() == {3}
    network.avoid(3)
    for kind in (TCP, UDP):
        for source in (NODE, OUTSIDER):
            assert network.list_outcomes(kind, source) == {(4, True), (5, True)}
    network.avoid(3, 4)
    assert network.list_chosen_pods() == {5}
    assert "timeout 5s" in network.list_rules()
    netns.nft(network.node, f"flush set inet crier-test {lease.NAME}")
    assert network.list_chosen_pods() == {3}
    network.avoid(3, 4)
    assert network.list_chosen_pods() == {5}


def test_a_source_that_kube_proxy_refuses_does_not_get_in(network):
    network.avoid(3, loadBalancerSourceRanges=["198.51.100.0/24", "10.1.0.2/31", "fd00:1::2/127"])
    network.open_flow(source=POD).send(b"?")
    assert network.list_chosen_pods() == {4, 5}, "no pod has got a further datagram"
    network.avoid(3, 4)
    assert network.send(network.open_flow(source=POD)) == 5, "without the ranges"


@pytest.mark.parametrize(
    ("config", "masqueraded"),
    [
        ({}, {OUTSIDER}),
        ({"masquerade_all": True}, {NODE, POD, OUTSIDER}),
        ({"cluster_cidrs": ()}, set()),
        ({"cluster_cidrs": (), "mode": "ipvs"}, {NODE}),
        ({"cluster_cidrs": (), "detect_local": "NodeCIDR"}, {OUTSIDER}),
        ({"detect_local": "BridgeInterface", "interface": "lan1"}, {NODE}),
        ({"detect_local": "BridgeInterface", "interface": "lan"}, {NODE, POD, OUTSIDER}),
        ({"detect_local": "InterfaceNamePrefix", "interface": "lan"}, {NODE}),
    ],
)
def test_a_client_of_a_cluster_ip_is_masqueraded_as_by_kube_proxy(network, config, masqueraded):
    network.avoid(3, 4, config=config)
    for source in (NODE, POD, OUTSIDER):
        flow = network.open_flow(TCP, source, network.cluster_ip)
        assert network.receive(flow) == (5, source in masqueraded), source


def test_a_pod_that_reaches_itself_is_masqueraded(network):
    network.avoid(3, 4, config={"cluster_cidrs": ()})
    assert network.receive(network.open_flow(TCP, 5, network.cluster_ip)) == (5, True)


def test_a_local_vip_has_the_detour_only_for_the_clusters_own_clients(network):
    network.avoid(3, 4, externalTrafficPolicy="Local")
    assert network.receive(network.open_flow(TCP, POD)) == (5, False)
    assert network.send(network.open_flow(TCP, OUTSIDER)) == 3
    network.avoid(3, 4, externalTrafficPolicy="Local", config={"cluster_cidrs": ()})
    assert network.receive(network.open_flow(TCP, NODE)) == (5, True)
    assert network.send(network.open_flow(TCP, PROXY_POD)) == 3


def test_node_local_dns_keeps_its_queries(network):
    netns.ip(network.node, f"addr add {network.cluster_ip} dev lo")
    notrack = "chain in { type filter hook prerouting priority raw; udp dport 53 notrack; }"
    netns.nft(network.node, f"table inet dns {{ {notrack}; }}")
    cache = network._open(network.node, UDP, network.cluster_ip, 53)
    network.avoid(3)
    network.open_flow(UDP, POD, network.cluster_ip, 53).send(b"?")
    assert cache.recv(9) == b"?"


def test_at_first_only_waiting_syns_move(network):
    replied, one_way, query = network.open_flow(), network.open_flow(), network.open_flow(port=53)
    assert {
        network.send(replied, replies=True),
        network.send(one_way),
        network.send(query),
    } == {3}
    connection = network.open_flow(TCP)
    network.receive(connection)
    server = network.accepted
    network.drop_on_pods(f"{'ip' if network.vip == VIP4 else 'ip6'} daddr {network.dead_pod} tcp flags syn")
    waiting = network.open_flow(TCP, waits=False)
    network.avoid(3, 4, moves_flows=True)
    assert network.receive(waiting)[0] == 5
    assert [each.original.source_port for each in network.remainder.unreplied] == [one_way.getsockname()[1]]
    assert [network.send(each) for each in (replied, one_way, query)] == [3, 3, 3]
    connection.send(b"?")
    assert server.recv(9) == b"?"


def test_the_flows_of_a_dead_pod_end_also_if_they_are_idle(network):
    datagrams, query = network.open_flow(), network.open_flow(port=53)
    assert network.send(datagrams, replies=True) == network.send(query) == 3
    ending = [
        network.open_flow(TCP, OUTSIDER),
        network.open_flow(TCP, NODE, network.cluster_ip),
        network.open_flow(TCP, POD, network.cluster_ip),
        network.open_flow(TCP, PROXY_POD, network.dead_pod, 8080),
    ]
    assert {network.receive(each)[0] for each in ending} == {3}
    direct = network.open_flow(TCP, POD, network.dead_pod, 8080)
    network.receive(direct)
    servers = [network.accepted]
    network.avoid(3, 4)
    healthy = network.open_flow(TCP)
    network.receive(healthy)
    servers.append(network.accepted)
    network.drop_on_pods(f"tcp sport {{ {', '.join(str(each.getsockname()[1]) for each in ending)} }}")
    network.avoid(3, 4, phase=Phase.DEAD, moves_flows=True)
    for connection in ending:
        assert_reset(connection)
    assert network.on_node(network.kernel.take_heard) == [], "prompts and resets are no signs of life"
    assert network.send(datagrams) == network.send(query) == 5
    for connection, server in zip((direct, healthy), servers, strict=True):
        connection.send(b"?")
        assert server.recv(9) == b"?"


def test_only_a_proxys_connection_to_a_pod_without_a_substitute_ends_and_no_new_one_is_redirected(network):
    pooled, direct = (network.open_flow(TCP, each, network.dead_pod, 8080) for each in (PROXY_POD, POD))
    servers = [network.receive(each) and network.accepted for each in (pooled, direct)]
    network.avoid(3, phase=Phase.DEAD, moves_flows=True, sessionAffinity="ClientIP")
    assert_reset(pooled)
    direct.send(b"?")
    assert servers[1].recv(9) == b"?"
    assert not any(f"dnat {each}" in network.list_rules().partition("crier-test")[2] for each in ("ip", "to"))


def test_a_waiting_syn_gets_no_reset_but_its_detour(network):
    """The pods' host drops the first SYN and counts it.  The second one meets the old conntrack entry."""
    ip = "ip" if network.vip == VIP4 else "ip6"
    network.drop_on_pods(f"{ip} daddr {network.dead_pod} tcp flags syn counter")
    waiting = network.open_flow(TCP, PROXY_POD, network.dead_pod, 8080, waits=False)
    network.avoid(3, 4, phase=Phase.DEAD)
    wait_until(lambda: "packets 2" in network.list_rules(network.pods))
    netns.inside(network.node, lambda: flows.apply_detours(network.detours))
    assert network.receive(waiting)[0] == 5


@pytest.mark.system
@pytest.mark.parametrize("target", ["vip", "cluster_ip"])
def test_a_client_on_a_bridge_gets_its_reset(network, target):
    addresses = [
        "addr flush dev lan1",
        "link add cni0 type bridge mcast_snooping 0",
        "link set lan1 master cni0",
    ]
    netns.ip(network.node, *addresses, *add_addresses("cni0", 1, 1))
    filter_bridges(network.node)
    connection = network.open_flow(TCP, PROXY_POD, getattr(network, target))
    assert network.receive(connection)[0] == 3
    network.avoid(3, 4, phase=Phase.DEAD, moves_flows=True)
    assert_reset(connection)


@pytest.mark.parametrize("target", ["vip", "dead_pod"])
def test_a_server_that_returns_gets_the_reset_unless_its_client_still_has_the_connection(network, target):
    port = 80 if target == "vip" else 8080
    ended, kept = (network.open_flow(TCP, PROXY_POD, getattr(network, target), port) for _ in range(2))
    servers = [network.receive(each) and network.accepted for each in (ended, kept)]
    drop = f"chain out {{ type filter hook output priority 0; tcp sport {kept.getsockname()[1]} drop; }}"
    netns.nft(network.client, f"table inet mute {{ {drop}; }}")
    network.avoid(3, 4, phase=Phase.DEAD, moves_flows=True)
    assert_reset(ended)
    ended.close()
    orphans = network.remainder.orphans
    assert len(orphans) == 2
    network.on_node(network.kernel.write, Plan(), rules.Node())
    netns.nft(network.client, "delete table inet mute")
    (orphan,) = (each for each in orphans if each.destination_port != kept.getsockname()[1])
    netns.inside(network.node, lambda: conntrack.delete_entries([conntrack.find(orphan)]))
    netns.inside(network.node, lambda: prompts.prompt_servers(each.reverse() for each in orphans))
    assert_reset(servers[0])
    kept.send(b"?")
    assert servers[1].recv(9) == b"?"


def test_prompts_pass_a_firewall_that_drops_invalid_packets_on_output(network):
    """The node has forgotten one connection, like a backup.  The other one's prompt needs translation."""
    forgotten, known = network.open_flow(TCP, OUTSIDER), network.open_flow(TCP, OUTSIDER)
    selection = b"", conntrack.peek_original_destination, {ip_address(network.vip).packed}
    found = netns.inside(network.node, lambda: list(conntrack.find_entries(*selection)))
    entries = {each.original.source_port: each for each in found}
    lost, kept = (entries[each.getsockname()[1]] for each in (forgotten, known))
    netns.inside(network.node, lambda: conntrack.delete_entries([lost]))
    drop = "chain out { type filter hook output priority 0; ct state invalid drop; }"
    netns.nft(network.node, f"table inet firewall {{ {drop}; }}")
    network.avoid(3, 4, phase=Phase.DEAD)
    netns.inside(network.node, lambda: prompts.prompt_clients([lost.original.reverse(), kept.reply]))
    assert_reset(forgotten)
    assert_reset(known)
    assert "prompts" not in network.list_rules()


def test_the_port_of_a_connection_that_was_reset_can_be_used_again(network):
    old = network.open_flow(TCP)
    assert network.send(old) == 3
    address = old.getsockname()
    network.avoid(3, 4, phase=Phase.DEAD, moves_flows=True)
    assert_reset(old)
    old.close()
    netns.inside(network.node, lambda: flows.apply_detours(network.detours, is_last=True))
    new = network._open(network.client, TCP, *address[:2])
    new.connect((network.vip, 80))
    assert network.receive(new)[0] == 5


def test_only_a_proxy_is_redirected_and_the_nodes_filters_see_the_other_pod(network):
    network.avoid(3, phase=Phase.DEAD)
    assert network.list_outcomes(TCP, PROXY_POD, network.dead_pod, 8080) in ({(4, False)}, {(5, False)})
    for source in (POD, NODE):
        assert network.list_chosen_pods(TCP, source, network.dead_pod, 8080) == {3}
    deny = "ip daddr 10.2.0.5 reject; ip6 daddr fd00:2::5 reject"
    netns.nft(
        network.node,
        f"table inet policy_ {{ chain pass {{ type filter hook forward priority 0; {deny}; }}; }}",
    )
    network.avoid(3, 4, phase=Phase.DEAD)
    with pytest.raises(OSError, match="not connected"):
        network.open_flow(TCP, PROXY_POD, network.dead_pod, 8080).getpeername()


@pytest.mark.parametrize("end", ["stop", "return", "crash", "next speaker"])
def test_a_redirected_connection_ends_with_its_redirect(network, end):
    network.avoid(3, 4, phase=Phase.DEAD)
    connection = network.open_flow(TCP, PROXY_POD, network.dead_pod, 8080)
    assert network.send(connection) == 5
    assert network.accepted.recv(9) == b"?"
    match end:
        case "stop":
            network.on_node(network.kernel.close)
        case "return":
            network.on_node(network.kernel.write, Plan(), rules.Node())
            connection.send(b"?")
        case "crash":
            netns.nft(network.node, f"flush set inet crier-test {lease.NAME}")
            connection.send(b"?")
        case "next speaker":
            successor = kernel.Kernel("crier-test", lambda: None, lambda *_: None)
            network.on_node(successor.remove_leftovers)
            assert "crier-test" not in network.list_rules()
            network.on_node(successor.close)
    assert_reset(connection)
    assert network.send(network.open_flow(TCP, PROXY_POD, network.dead_pod, 8080)) == 3


def test_a_redirected_connection_may_finish(network):
    network.avoid(3, 4, phase=Phase.DEAD)
    connection = network.open_flow(TCP, PROXY_POD, network.dead_pod, 8080)
    network.receive(connection)
    server = network.accepted
    pod, substitute = ((ip_address(host(network.vip, 2, number)).packed, 8080) for number in (3, 5))
    finishing = Plan(substitutes={pod: substitute})
    network.on_node(network.kernel.write, finishing, rules.Node())
    assert network.list_chosen_pods(TCP, PROXY_POD, network.dead_pod, 8080) == {3}
    connection.send(b"?")
    assert server.recv(9) == b"?"
    assert not netns.inside(network.node, lambda: flows.find_unused(finishing.list_finishing()))
    connection.close()
    server.close()
    wait_until(lambda: netns.inside(network.node, lambda: flows.find_unused(finishing.list_finishing())))


def test_a_pod_that_replies_to_a_probe_or_to_a_client_is_heard(network):
    def take_heard():
        return network.on_node(network.kernel.take_heard)

    address = ip_address(network.dead_pod).packed
    flow = network.open_flow()
    assert network.send(flow) == 3
    network.avoid(3)
    netns.inside(network.node, lambda: probes.send([(address, probes.CLOSED_PORT)]))
    assert wait_until(take_heard) == [address]
    assert take_heard() == []
    network.send(flow, replies=True)
    assert take_heard() == [address]
