"""Lets pods send through the real table: pod --- node --- server.  The server routes the VIPs to the node."""

from __future__ import annotations

import random
import select
import socket
from contextlib import ExitStack, closing
from ipaddress import ip_address

import pytest

from crier.kube.model.node import Node
from crier.net.nftables.table import KernelTable
from lab.host import netns, run_directory
from speaker.controlplane.egress import flows, rules
from speaker.controlplane.egress.planner import EgressPlanner
from speaker.controlplane.egress.translation import find_surroundings
from tests.speaker.egress.builders import VIP, VIPS, pod, service, settle, sources_of
from tests.waiting import PATIENCE

pytestmark = pytest.mark.netns
PODS, OTHER_PODS = ("10.244.1.2", "fd00:244:1::2"), ("10.244.1.3", "fd00:244:1::3")
NODES, SERVERS = ("10.20.30.101", "fc00:f853:ccd:e799::101"), ("10.20.30.1", "fc00:f853:ccd:e799::1")
OTHER_NODES = ("10.20.30.102", "fc00:f853:ccd:e799::102")
REMOTE_PODS, ROUTED_PODS = ("10.244.2.2", "fd00:244:2::2"), ("172.16.0.2", "fd00:172::2")
"""The first are in the range of the other node.  Only a route leads to the others, as with Calico."""
CLUSTER_IPS = ("10.96.0.10", "fd00:96::10")
PLUGIN = f"""table inet plugin {{
    chain in {{ type nat hook prerouting priority dstnat
        ip daddr {CLUSTER_IPS[0]} dnat ip to {SERVERS[0]}
        ip6 daddr {CLUSTER_IPS[1]} dnat ip6 to {SERVERS[1]}; }}
    chain out {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade; }}
    chain cap {{ type filter hook forward priority 0; limit rate over 5000/second burst 2000 packets drop; }}
}}"""
TWO_NODES = {"b": ",".join(f"{vip}=1/ff00/0" for vip in VIPS)}
both_versions = pytest.mark.parametrize("version", [0, 1], ids=["IPv4", "IPv6"])


def add_addresses(namespace, interface, addresses, prefixes=(24, 64)):
    commands = (
        f"addr add {each}/{bits} dev {interface}" for each, bits in zip(addresses, prefixes, strict=True)
    )
    netns.ip(namespace, f"link set {interface} up", *commands)


@pytest.fixture(scope="module")
def hosts():
    with run_directory.create() as run:
        pods, node, server = names = [run.netns(name) for name in ("pods", "node", "server")]
        for name in names:
            netns.add(name)
            netns.set_sysctls(name, {"ipv6/conf/default/accept_dad": 0})
            netns.ip(name, "link set lo up")
        netns.set_sysctls(node, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        netns.ip(node, f"link add veth0 type veth peer name eth0 netns {pods}")
        netns.ip(node, f"link add eth0 type veth peer name eth0 netns {server}")
        gateways = "10.244.1.1", "fd00:244:1::1"
        for place in ((pods, "eth0", PODS), (pods, "eth0", OTHER_PODS), (node, "veth0", gateways)):
            add_addresses(*place)
        for place in ((node, "eth0", NODES), (server, "eth0", SERVERS), (server, "eth0", OTHER_NODES)):
            add_addresses(*place)
        for addresses in (REMOTE_PODS, ROUTED_PODS):
            add_addresses(server, "lo", addresses, (32, 128))
        for version in (0, 1):
            netns.ip(pods, f"route add default via {gateways[version]}")
            netns.ip(node, f"route add default via {SERVERS[version]}")
            netns.ip(node, f"route add {ROUTED_PODS[version]} via {OTHER_NODES[version]}")
            netns.ip(server, f"route add {VIPS[version]} via {NODES[version]}")
        netns.nft(node, PLUGIN)
        yield names


class Stage:
    def __init__(self, hosts, stack):
        (self.pods, self.node, self.server), self.stack = hosts, stack
        self.planner = EgressPlanner("a", random.Random(1))
        self.table = stack.enter_context(closing(KernelTable("crier-test-egress")))
        stack.callback(self.inside, self.table.remove)
        stack.callback(self.inside, lambda: flows.delete_all([*map(ip_address, VIPS)]))
        self.listener = self.open(self.server, "::")
        self.port = self.listener.getsockname()[1]

    def inside(self, work):
        return netns.inside(self.node, work)

    def write(self, *pods, services=None, **others):
        pods = pods or (pod("mail", *PODS), pod("web", *OTHER_PODS, app="web"))
        settle(self.planner, sources_of(*services or [service()]), pods, **others)
        other = Node(name="b", internal_ips=OTHER_NODES, pod_ranges=("10.244.2.0/24", "fd00:244:2::/64"))
        around = find_surroundings([Node(name="a", internal_ips=NODES), other], ["eth0"], SERVERS)
        table = rules.build_table(self.planner.plan_translation(around), 3600)
        self.inside(lambda: self.table.write(table))

    def nft(self, *words):
        return netns.run("nsenter", f"--net={netns.path(self.node)}", "nft", *words)

    def open(self, host, address, port=0, kind=socket.SOCK_DGRAM, protocol=0):
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        sock = self.stack.enter_context(netns.open_socket(host, family, kind, protocol))
        sock.settimeout(PATIENCE)
        sock.bind((address, port))
        return sock

    def receive(self):
        address, port, *_ = self.listener.recvfrom(99)[1]
        return address.removeprefix("::ffff:"), port

    def send(self, source, target=None, port=0, host=None):
        """Return the source that the server sees."""
        self.open(host or self.pods, source, port).sendto(b"?", (target or SERVERS[":" in source], self.port))
        return self.receive()

    def is_held(self, sock):
        """Return whether a datagram does not arrive, although one that the node sends afterwards does."""
        source = sock.getsockname()[0]
        sock.sendto(b"held", (SERVERS[":" in source], self.port))
        self.open(self.node, NODES[":" in source]).sendto(b"last", (SERVERS[":" in source], self.port))
        arrived = [self.listener.recv(99)]
        while arrived[-1] != b"last" or select.select([self.listener], [], [], 0)[0]:
            arrived.append(self.listener.recv(99))
        return b"held" not in arrived


@pytest.fixture
def stage(hosts):
    with ExitStack() as stack:
        yield Stage(hosts, stack)


@both_versions
def test_only_the_outside_sees_the_address_and_only_from_pods_of_the_service(stage, version):
    stage.write()
    assert stage.send(PODS[version])[0] == VIPS[version]
    assert stage.send(OTHER_PODS[version])[0] == NODES[version]
    for inside in (OTHER_NODES, REMOTE_PODS, ROUTED_PODS, CLUSTER_IPS):
        assert stage.send(PODS[version], inside[version])[0] == NODES[version], inside


@both_versions
def test_connections_and_pings_get_ports_of_the_node(stage, version):
    stage.write(services=[service(ports=[("TCP", port) for port in range(1024, 65536, 500)])], **TWO_NODES)
    vip, server = ip_address(VIPS[version]), SERVERS[version]
    listener = stage.open(stage.server, server, kind=socket.SOCK_STREAM)
    listener.listen()
    stage.open(stage.pods, PODS[version], kind=socket.SOCK_STREAM).connect(listener.getsockname())
    accepted, peer = listener.accept()
    stage.stack.enter_context(accepted)
    seen = {peer[:2], *(stage.send(PODS[version]) for _ in range(200))}

    netns.set_sysctls(stage.pods, {"ipv4/ping_group_range": "0 0"})
    ping = stage.open(
        stage.pods, PODS[version], protocol=(socket.IPPROTO_ICMP, socket.IPPROTO_ICMPV6)[version]
    )
    ping.sendto(bytes([(8, 128)[version]]) + bytes(7), (server, 0))
    assert ping.recv(99)

    usage = stage.inside(lambda: flows.scan([vip]))[vip]
    ranges = stage.planner.ports[vip].shared_out
    assert {address for address, _ in seen} == {VIPS[version]}
    assert usage.ports >= {port for _, port in seen}
    assert usage.pods == {ip_address(PODS[version])}
    assert all(any(port in each for each in ranges) for port in usage.ports)
    assert all(usage.ports.intersection(each) for each in ranges if len(each) > 300)


@both_versions
def test_on_a_single_node_a_source_port_stays_if_it_is_free(stage, version):
    sip = service(ports=[("UDP", 5060), ("TCP", 8080)])
    stage.write(pod("one", *PODS), pod("two", *OTHER_PODS), services=[sip])
    for port in (123, 5060, 51820):
        assert stage.send(PODS[version], port=port) == (VIPS[version], port)
        address, other_port = stage.send(OTHER_PODS[version], port=port)
        assert address == VIPS[version]
        assert other_port not in (port, 5060, 8080)
    assert stage.send(PODS[version], port=8080)[1] != 8080


@both_versions
def test_destinations_limit_it(stage, version):
    stage.write(services=[service(to="192.0.2.0/24, 2001:db8::/32")])
    assert stage.send(PODS[version])[0] == NODES[version]
    stage.write(services=[service(to=f"192.0.2.0/24 10.20.30.0/25 {SERVERS[1]}")])
    assert stage.send(PODS[version])[0] == VIPS[version]


@both_versions
@pytest.mark.parametrize("to", [None, "10.0.0.0/8, fc00::/7"])
def test_an_excepted_network_sees_the_normal_source(stage, version, to):
    stage.write(services=[service(to=to, but=", ".join(SERVERS))])
    assert stage.send(PODS[version])[0] == NODES[version]
    stage.write(services=[service(to=to, but="10.50.0.0/24")])
    assert stage.send(PODS[version])[0] == VIPS[version]


@both_versions
def test_a_new_pod_waits_until_its_ip_address_is_known(stage, version):
    known = pod("web", *OTHER_PODS, app="web")
    stage.write(pod("mail"), known)
    sock = stage.open(stage.pods, PODS[version])
    assert stage.send(OTHER_PODS[version])[0] == NODES[version]
    assert stage.is_held(sock)
    assert stage.is_held(sock)
    stage.write()
    sock.sendto(b"?", (SERVERS[version], stage.port))
    assert stage.receive()[0] == VIPS[version]


def test_a_source_waits_once_for_each_new_pod(stage):
    stage.write(pod("first"))
    assert stage.is_held(stage.open(stage.pods, PODS[0]))
    assert f"timeout {rules.WAIT_TIME}s" in stage.nft(
        "list", "set", "inet", "crier-test-egress", "waiting-ipv4"
    )
    stage.nft("flush", "set", "inet", "crier-test-egress", "waiting-ipv4")  # the time is over
    assert stage.send(PODS[0])[0] == NODES[0]
    stage.write(pod("first"), pod("second"))
    assert stage.is_held(stage.open(stage.pods, PODS[0]))


def test_the_table_does_nothing_after_its_lease(stage):
    stage.write()
    stage.nft("flush", "set", "inet", "crier-test-egress", rules.LEASE)
    assert stage.send(PODS[0])[0] == NODES[0]
    with closing(KernelTable("crier-test-egress")) as of_next_speaker:
        stage.inside(lambda: of_next_speaker.refill(rules.LEASE, rules.LEASE_ELEMENTS))
    assert stage.send(PODS[0])[0] == VIPS[0]


@pytest.mark.parametrize("others", [{}, TWO_NODES])
def test_nft_saves_and_loads_the_table(stage, others):
    ports = [("UDP", port) for port in range(1100, 65536, 700)]
    stage.write(
        pod("mail", *PODS), pod("new"), services=[service(to="10.0.0.0/8,fc00::/7", ports=ports)], **others
    )
    assert stage.is_held(stage.open(stage.pods, OTHER_PODS[0]))
    saved = stage.nft("--stateless", "list", "ruleset")
    netns.nft(stage.node, f"flush ruleset\n{saved}")
    assert stage.nft("--stateless", "list", "ruleset") == saved
    assert [stage.send(source)[0] for source in PODS] == list(VIPS)


@pytest.mark.parametrize("damage", ["delete table", "flush table"])
def test_the_table_returns_after_another_program_has_damaged_it(stage, damage):
    stage.write()
    stage.nft(*damage.split(), "inet", "crier-test-egress")
    assert stage.send(PODS[0])[0] == NODES[0]
    stage.write()
    assert stage.send(PODS[0])[0] == VIPS[0]


def test_a_flow_that_is_ended_gets_the_address_of_the_node(stage):
    stage.write(pod("one", *PODS), pod("two", *OTHER_PODS))
    socks = [stage.open(stage.pods, each[0]) for each in (PODS, OTHER_PODS)]

    def list_sources():
        return [(each.sendto(b"?", (SERVERS[0], stage.port)), stage.receive())[1][0] for each in socks]

    assert list_sources() == [VIPS[0]] * 2
    stage.inside(stage.table.remove)
    assert "crier" not in stage.nft("list", "ruleset")
    assert list_sources() == [VIPS[0]] * 2
    stage.inside(lambda: flows.scan([VIP], lambda source, _: str(source) != PODS[0]))
    assert list_sources() == [NODES[0], VIPS[0]]


def test_a_large_table_is_one_transaction(stage):
    services = [service(f"s{n}", [f"10.20.30.{n + 130}"], app=f"s{n}") for n in range(100)]
    pods = [pod(f"p{n}", f"10.245.{n // 250}.{n % 250}", app=f"s{n % 100}") for n in range(1000)]
    stage.write(*pods, pod("mail", *PODS), services=[*services, service()])
    assert stage.send(PODS[0])[0] == VIPS[0]
    stage.write()
    assert "10.245." not in stage.nft("list", "ruleset")
