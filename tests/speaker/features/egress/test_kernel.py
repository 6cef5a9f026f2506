"""Lets pods send through the real table: pod --- node --- server.  The server routes the VIPs to the node."""

from __future__ import annotations

import random
import re
import select
import socket
from contextlib import ExitStack, closing
from ipaddress import ip_address

import pytest

from crier.kube.model.node import Node
from crier.kube.model.node_facts import NodeFacts
from crier.net import netlink
from crier.net.conntrack import IPS_SEEN_REPLY, count_failed_inserts
from crier.net.nftables.table import KernelTable
from lab.host import netns, run_directory
from speaker.features.egress import flows, rules
from speaker.features.egress.exhaustion import ExhaustedPorts
from speaker.features.egress.networks import BoundaryTracker, describe_lan_addresses, find_doubts
from speaker.features.egress.planner import EgressPlanner
from speaker.features.egress.stale_flows import MAX_TRIES, Mismatch, StaleFlows, WrittenPlan, _list_stale
from speaker.ipc.messages import InterfaceAddress, InterfaceSubnet, LanLink, NodeAddresses
from tests.speaker.features.egress.builders import VIP, VIPS, pod, service, settle, sources_of
from tests.tools.waiting import PATIENCE

pytestmark = pytest.mark.netns
PODS, OTHER_PODS = ("10.244.1.2", "fd00:244:1::2"), ("10.244.1.3", "fd00:244:1::3")
NODES, SERVERS = ("10.20.30.101", "fc00:f853:ccd:e799::101"), ("10.20.30.1", "fc00:f853:ccd:e799::1")
OTHER_NODES = ("10.20.30.102", "fc00:f853:ccd:e799::102")
REMOTE_PODS, ROUTED_PODS = ("10.244.2.2", "fd00:244:2::2"), ("172.16.0.2", "fd00:172::2")
"""The first are in the range of the other node.  Only a route leads to the others, as with Calico."""
SECOND_ADDRESSES, PODS_BEHIND_THEM = ("10.20.30.202", "fe80::202"), ("172.16.1.2", "fd00:172:1::2")
"""The other node has the first ones, too, but its Node does not say so."""
OWN = NodeAddresses((), links=(LanLink(0, "eth0", b""),))
CLUSTER_IPS = ("10.96.0.10", "fd00:96::10")
PLUGIN = f"""table inet plugin {{
    chain in {{ type nat hook prerouting priority dstnat
        ip daddr {CLUSTER_IPS[0]} dnat ip to {SERVERS[0]}
        ip6 daddr {CLUSTER_IPS[1]} dnat ip6 to {SERVERS[1]}; }}
    chain out {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade; }}
    chain cap {{ type filter hook forward priority 0; limit rate over 500/second burst 50000 packets drop; }}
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
        add_addresses(server, "eth0", SECOND_ADDRESSES)
        for addresses in (REMOTE_PODS, ROUTED_PODS, PODS_BEHIND_THEM):
            add_addresses(server, "lo", addresses, (32, 128))
        for version in (0, 1):
            netns.ip(pods, f"route add default via {gateways[version]}")
            netns.ip(node, f"route add default via {SERVERS[version]}")
            netns.ip(node, f"route add {ROUTED_PODS[version]} via {OTHER_NODES[version]}")
            netns.ip(node, f"route add {PODS_BEHIND_THEM[version]} via {SECOND_ADDRESSES[version]} dev eth0")
            netns.ip(server, f"route add {VIPS[version]} via {NODES[version]}")
        netns.nft(node, PLUGIN)
        yield names


IPCTNL_MSG_CT_DELETE = 0x102


def flush_conntrack():
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, netlink.NETFILTER) as kernel:
        netlink.confirm(kernel, netlink.encode(IPCTNL_MSG_CT_DELETE, netlink.ACK, bytes(4)))


class Stage:
    def __init__(self, hosts, stack):
        (self.pods, self.node, self.server), self.stack = hosts, stack
        self.planner = EgressPlanner("a", random.Random(1))
        self.table = stack.enter_context(closing(KernelTable("crier-test-egress")))
        stack.callback(self.inside, self.table.remove)
        stack.callback(self.inside, flush_conntrack)
        self.networks, self.stale = BoundaryTracker(), StaleFlows()
        self.listener = self.open(self.server, "::")
        self.port = self.listener.getsockname()[1]

    def inside(self, work):
        return netns.inside(self.node, work)

    def write(self, *pods, services=None, published="", own=OWN, **others):
        pods = pods or (pod("mail", *PODS), pod("web", *OTHER_PODS, app="web"))
        settle(self.planner, sources_of(*services or [service()]), pods, **others)
        other = Node(name="b", internal_ips=OTHER_NODES, pod_ranges=("10.244.2.0/24", "fd00:244:2::/64"))
        nodes = {"a": Node(name="a", internal_ips=NODES), "b": other}
        self.inside(lambda: self.networks.update(nodes, [NodeFacts(lan_addresses=published)], own))
        self.plan = WrittenPlan(self.planner.plan_snat(self.networks.boundary), self.planner.list_held())
        self.inside(lambda: self.table.write(rules.build_table(self.plan.snat_plan, 3600)))

    def sweep(self):
        return self.inside(lambda: self.stale.sweep(lambda: self.plan))

    def scan(self):
        return self.inside(lambda: flows.scan(self.planner.claimers, self.planner.may_keep_flows))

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
        """Return the source that the server sees on a new flow."""
        return self.send_on(self.open(host or self.pods, source, port), target)

    def send_on(self, sock, target=None):
        sock.sendto(b"?", (target or SERVERS[sock.family == socket.AF_INET6], self.port))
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
    ranges = set(stage.planner.ports[vip].assignable) - set(stage.planner.ports[vip].reserve)
    assert {address for address, _ in seen} == {VIPS[version]}
    assert usage.ports >= {port for _, port in seen}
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


def normalize_ruleset(text):
    """Remove the differences between two ways to print the same ruleset."""
    text = re.sub(r" timeout \w+(?=,| })", "", text)  # Linux 6.1 reports it only if a rule added the element
    return re.sub(r"\b(\d+)-\1\b", r"\1", text)  # nft 1.1 loads a range of one port as that port


@pytest.mark.parametrize("others", [{}, TWO_NODES])
@pytest.mark.root
def test_nft_saves_and_loads_the_table(stage, others):
    ports = [("UDP", port) for port in range(1100, 65536, 700)]
    stage.write(
        pod("mail", *PODS), pod("new"), services=[service(to="10.0.0.0/8,fc00::/7", ports=ports)], **others
    )
    assert stage.is_held(stage.open(stage.pods, OTHER_PODS[0]))
    saved = stage.nft("--stateless", "list", "ruleset")
    netns.nft(stage.node, f"flush ruleset\n{saved}")
    loaded = stage.nft("--stateless", "list", "ruleset")
    assert normalize_ruleset(loaded) == normalize_ruleset(saved)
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
        return [stage.send_on(each)[0] for each in socks]

    assert list_sources() == [VIPS[0]] * 2
    stage.inside(stage.table.remove)
    assert "crier" not in stage.nft("list", "ruleset")
    assert list_sources() == [VIPS[0]] * 2
    stage.inside(lambda: flows.scan([VIP], lambda source, _: str(source) != PODS[0]))
    assert list_sources() == [NODES[0], VIPS[0]]


@pytest.mark.root
def test_a_large_table_is_one_transaction(stage):
    services = [service(f"s{n}", [f"10.20.30.{n + 130}"], app=f"s{n}") for n in range(100)]
    pods = [pod(f"p{n}", f"10.245.{n // 250}.{n % 250}", app=f"s{n % 100}") for n in range(1000)]
    stage.write(*pods, pod("mail", *PODS), services=[*services, service()])
    assert stage.send(PODS[0])[0] == VIPS[0]
    stage.write()
    assert "10.245." not in stage.nft("list", "ruleset")


# ------------------------------------------------------------------------------------------ several networks


@both_versions
def test_a_route_by_any_address_of_a_node_gets_no_snat(stage, version):
    def publish():
        link = LanLink(socket.if_nametoindex("eth0"), "eth0", b"")
        return describe_lan_addresses(
            NodeAddresses((InterfaceAddress(SECOND_ADDRESSES[0], "eth0"),), links=(link,))
        )

    stage.write()
    early, target = stage.open(stage.pods, PODS[version]), PODS_BEHIND_THEM[version]
    assert stage.send_on(early, target)[0] == VIPS[version]
    stage.write(published=netns.inside(stage.server, publish))
    assert stage.send(PODS[version], target)[0] == NODES[version]
    assert stage.sweep() == 1
    assert stage.send_on(early, target)[0] == NODES[version]


def test_the_default_route_of_the_pods_decides_whether_replies_are_doubtful(stage):
    def list_doubts():
        (found,) = stage.inside(lambda: find_doubts(stage.planner.pods, stage.networks.boundary)).values()
        return [(str(each.network), each.interface) for each in found]

    links = (*OWN.links, LanLink(0, "eth1", b""))
    stage.write(own=NodeAddresses((), (InterfaceSubnet("10.20.30.0/24", "eth0"),), links))
    assert list_doubts() == []
    stage.stack.callback(netns.ip, stage.node, "link del eth1", "rule del table 7")
    netns.ip(
        stage.node,
        "link add eth1 up type veth peer name unplugged",
        "route add default via 10.50.0.1 dev eth1 onlink table 7",
        f"rule add from {PODS[0]} table 7",
    )
    assert list_doubts() == [("0.0.0.0/0", "eth1")]


# ----------------------------------------------------------------------------------------- stale UDP entries


@both_versions
def test_udp_flows_follow_the_plan_and_all_others_stay(stage, version):
    listener = stage.open(stage.server, SERVERS[version], kind=socket.SOCK_STREAM)
    listener.listen()
    stage.open(stage.pods, PODS[version], kind=socket.SOCK_STREAM).connect(listener.getsockname())
    stage.send(OTHER_PODS[version])
    for inside in (OTHER_NODES, REMOTE_PODS, ROUTED_PODS, CLUSTER_IPS):
        stage.send(PODS[version], inside[version])
    tunnel = stage.open(stage.pods, PODS[version], 5182)
    assert stage.send_on(tunnel)[0] == NODES[version]

    for exception, source in ((None, VIPS), (SERVERS[version], NODES)):
        stage.write(services=[service(but=exception)])
        assert stage.sweep() == 1
        assert stage.send_on(tunnel) == (source[version], 5182)
        assert stage.sweep() == 0


@both_versions
def test_a_flow_gets_its_own_port_when_the_other_node_has_no_pod_any_more(stage, version):
    stage.write(**TWO_NODES)
    sock = stage.open(stage.pods, PODS[version], 500)
    assert stage.send_on(sock)[1] != 500
    assert stage.sweep() == 0
    stage.listener.sendto(b"stray", (VIPS[1] if version else f"::ffff:{VIP}", 500))
    stage.write()
    stage.sweep()
    assert stage.send_on(sock) == (VIPS[version], 500)


@pytest.mark.parametrize(("status", "is_deleted"), [(0, True), (IPS_SEEN_REPLY, False)])
def test_an_inbound_flow_loses_its_port_only_if_it_has_got_no_reply(monkeypatch, status, is_deleted):
    pod_address, server = (ip_address(each).packed for each in (PODS[0], "192.0.2.2"))
    rewritten = flows.Flow(pod_address, VIP.packed, 20000, server, 500, socket.IPPROTO_UDP)
    inbound = flows.Flow(server, server, 500, VIP.packed, 500, socket.IPPROTO_UDP)._replace(status=status)
    monkeypatch.setattr(flows, "find_port_holder", lambda _: inbound)
    assert (inbound in _list_stale(rewritten, Mismatch.REWRITTEN_PORT)) is is_deleted


@both_versions
def test_a_flow_gets_its_own_port_when_the_pod_that_had_it_has_gone(stage, version):
    services, new = [service(ports=[("UDP", 5060)])], pod("new", *PODS)
    stage.write(pod("old", *OTHER_PODS), new, services=services)
    stage.send(OTHER_PODS[version], port=5060)
    sock = stage.open(stage.pods, PODS[version], 5060)
    assert stage.send_on(sock)[1] != 5060
    assert stage.sweep() == 0
    stage.write(new, services=services)
    stage.scan()
    assert stage.sweep() == 1
    assert stage.send_on(sock) == (VIPS[version], 5060)


def test_a_flow_leaves_a_port_that_another_node_has_taken(stage):
    stage.write(**TWO_NODES)
    sock = stage.open(stage.pods, PODS[0])
    block = stage.send_on(sock)[1] // 256
    stage.write(b=f"{VIP}=99/{1 << block:x}/0")
    assert stage.sweep() == 1
    assert stage.send_on(sock)[1] // 256 != block


def test_a_flow_whose_source_other_rules_decide_is_not_deleted_for_ever(stage):
    netns.nft(
        stage.node, "table ip first { chain c { type nat hook postrouting priority 50; masquerade; }; }"
    )
    stage.stack.callback(netns.nft, stage.node, "delete table ip first")
    stage.write()
    sock, deletions = stage.open(stage.pods, PODS[0]), 0
    for _ in range(MAX_TRIES + 2):
        assert stage.send_on(sock)[0] == NODES[0]
        deletions += stage.sweep()
    assert deletions == MAX_TRIES


# ------------------------------------------------------------------------------------------- port exhaustion


def test_3000_short_connections_to_one_server_lose_no_syn_while_two_nodes_send(stage):
    stage.write(**TWO_NODES)
    listener = stage.open(stage.server, SERVERS[0], kind=socket.SOCK_STREAM)
    listener.listen()

    def connect(port):
        with socket.socket() as sock:
            sock.settimeout(PATIENCE)
            sock.bind((PODS[0], port))
            sock.connect(listener.getsockname())
            accepted, source = listener.accept()
        accepted.close()
        return source

    before = stage.inside(count_failed_inserts)
    sources = netns.inside(stage.pods, lambda: {connect(port) for port in range(10000, 13000)})
    assert stage.inside(count_failed_inserts) == before
    assert {address for address, _ in sources} == {VIPS[0]}
    assert len(sources) > 2900, "not every kernel reuses the port of a closed connection"


def test_real_exhaustion_is_found(stage):
    stage.write(b=f"{VIP}=1/{(1 << 255) - 1:x}/0")
    exhausted, ports = ExhaustedPorts(), {VIP: stage.planner.ports[VIP].total}

    def query(count):
        for port in range(10000, 10000 + count):
            with socket.socket(type=socket.SOCK_DGRAM) as sock:
                sock.bind((PODS[0], port))
                sock.sendto(b"?", (SERVERS[0], stage.port))

    for count in (0, 300):
        netns.inside(stage.pods, lambda count=count: query(count))
        exhausted.update(stage.scan(), ports, stage.inside(count_failed_inserts), now=0)
    found = exhausted.recent[VIP]
    assert (str(found.server), found.server_port, found.ports) == (SERVERS[0], stage.port, 256)
    assert exhausted.drops[VIP] == 300 - found.flows
