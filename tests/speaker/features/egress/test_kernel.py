"""Tests the SNAT to a VIP in a real kernel: pod --- node --- server.  The server routes the VIPs to the node.

`service()` is `mail` with egress, the VIP 10.20.30.5 and an IPv6 one, and `pod` one of its pods.  `send`
returns the source address and port that the server sees, and `sweep` the number of stale UDP entries that it
deletes.  Pairs of addresses are (IPv4, IPv6).  A node's claim of source ports reads
VIP=SERIAL/HELD/REQUESTED, with a hexadecimal bit for each block of 256 ports.  `b=claim` gives node b one;
with `TWO_NODES`, a is not alone, and so cannot keep the pods' source ports.  Without Crier's SNAT, the
network plugin masquerades to `NODES`.  The Service's `to` and `except_to` limit the destinations that see the
VIP.  A `pod` without addresses is new.  A UDP entry is *stale* if a new flow would get another source.
"""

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
from crier.net.nftables import lease
from crier.net.nftables.table import KernelTable
from lab.host import netns, run_directory
from speaker.features.egress import flows, rules
from speaker.features.egress.exhaustion import ExhaustedPorts
from speaker.features.egress.networks import BoundaryTracker, describe_lan_addresses, find_doubts
from speaker.features.egress.planner import EgressPlanner
from speaker.features.egress.stale_flows import MAX_TRIES, Mismatch, StaleFlows, WrittenPlan, _list_stale
from speaker.ipc.messages import InterfaceAddress, InterfaceSubnet, LanLink, NodeAddresses
from tests.speaker.features.egress.builders import VIP, VIPS, pod, service, sources_of, update_planner
from tests.tools.waiting import PATIENCE

pytestmark = pytest.mark.netns
PODS, OTHER_PODS = ("10.244.1.2", "fd00:244:1::2"), ("10.244.1.3", "fd00:244:1::3")
NODES, SERVERS = ("10.20.30.101", "fc00:f853:ccd:e799::101"), ("10.20.30.1", "fc00:f853:ccd:e799::1")
OTHER_NODES = ("10.20.30.102", "fc00:f853:ccd:e799::102")
REMOTE_PODS, ROUTED_PODS = ("10.244.2.2", "fd00:244:2::2"), ("172.16.0.2", "fd00:172::2")
"""The first are in the range of the other node.  Only a route leads to the others, as with Calico."""
SECOND_ADDRESSES, PODS_BEHIND_THEM = ("10.20.30.202", "fe80::202"), ("172.16.1.2", "fd00:172:1::2")
"""The other node has the first ones, too, but its Node does not say so."""
OWN = NodeAddresses((), links=(LanLink(0, "eth0", b""),))  # this node's LAN interfaces
CLUSTER_IPS = ("10.96.0.10", "fd00:96::10")
PLUGIN = f"""table inet plugin {{
    chain in {{ type nat hook prerouting priority dstnat
        ip daddr {CLUSTER_IPS[0]} dnat ip to {SERVERS[0]}
        ip6 daddr {CLUSTER_IPS[1]} dnat ip6 to {SERVERS[1]}; }}
    chain out {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade; }}
    chain cap {{ type filter hook forward priority 0; limit rate over 500/second burst 50000 packets drop; }}
}}"""  # `cap` is only a safety limit for the packet rate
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


class Network:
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

    def write_table(self, *pods, services=None, published="", own=OWN, **others):
        """Write the table.  By default only `PODS` have egress.  `published`: a speaker's LAN addresses."""
        pods = pods or (pod("mail", *PODS), pod("web", *OTHER_PODS, app="web"))
        update_planner(self.planner, sources_of(*services or [service()]), pods, **others)
        other = Node(name="b", internal_ips=OTHER_NODES, pod_ranges=("10.244.2.0/24", "fd00:244:2::/64"))
        nodes = {"a": Node(name="a", internal_ips=NODES), "b": other}
        self.inside(lambda: self.networks.update(nodes, [NodeFacts(lan_addresses=published)], own))
        self.plan = WrittenPlan(
            self.planner.plan_snat(self.networks.boundary), self.planner.list_held_blocks()
        )
        self.inside(lambda: self.table.write(rules.build_table(self.plan.snat_plan, 3600)))  # valid for 1 h

    def sweep(self):
        return self.inside(lambda: self.stale.delete_stale(lambda: self.plan))

    def scan(self):
        """Count the SNATed flows of each VIP in conntrack, and delete those of pods that have gone."""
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
def network(hosts):
    with ExitStack() as stack:
        yield Network(hosts, stack)


@both_versions
def test_only_the_outside_sees_the_address_and_only_from_pods_of_the_service(network, version):
    network.write_table()
    assert network.send(PODS[version])[0] == VIPS[version]
    assert network.send(OTHER_PODS[version])[0] == NODES[version]
    for inside in (OTHER_NODES, REMOTE_PODS, ROUTED_PODS, CLUSTER_IPS):  # destinations in the cluster
        assert network.send(PODS[version], inside[version])[0] == NODES[version], inside


@both_versions
def test_connections_and_pings_get_ports_of_the_node(network, version):
    network.write_table(
        services=[service(ports=[("TCP", port) for port in range(1024, 65536, 500)])], **TWO_NODES
    )
    vip, server = ip_address(VIPS[version]), SERVERS[version]
    listener = network.open(network.server, server, kind=socket.SOCK_STREAM)
    listener.listen()
    network.open(network.pods, PODS[version], kind=socket.SOCK_STREAM).connect(listener.getsockname())
    accepted, peer = listener.accept()
    network.stack.enter_context(accepted)
    seen = {peer[:2], *(network.send(PODS[version]) for _ in range(200))}

    netns.set_sysctls(network.pods, {"ipv4/ping_group_range": "0 0"})
    ping = network.open(
        network.pods, PODS[version], protocol=(socket.IPPROTO_ICMP, socket.IPPROTO_ICMPV6)[version]
    )
    ping.sendto(bytes([(8, 128)[version]]) + bytes(7), (server, 0))
    assert ping.recv(99)

    usage = network.inside(lambda: flows.scan([vip]))[vip]
    # The node's port ranges, without its reserve for bursts.  The Service's own ports split them.
    ranges = set(network.planner.ports[vip].assignable) - set(network.planner.ports[vip].reserve)
    assert {address for address, _ in seen} == {VIPS[version]}
    assert usage.ports >= {port for _, port in seen}
    assert all(any(port in each for each in ranges) for port in usage.ports)
    assert all(usage.ports.intersection(each) for each in ranges if len(each) > 300)  # 200 flows hit these


@both_versions
def test_on_a_single_node_a_source_port_stays_if_it_is_free(network, version):
    sip = service(ports=[("UDP", 5060), ("TCP", 8080)])
    network.write_table(pod("one", *PODS), pod("two", *OTHER_PODS), services=[sip])
    for port in (123, 5060, 51820):
        assert network.send(PODS[version], port=port) == (VIPS[version], port)
        address, other_port = network.send(OTHER_PODS[version], port=port)
        assert address == VIPS[version]
        assert other_port not in (port, 5060, 8080)  # one is in use now, and two are the Service's
    assert network.send(PODS[version], port=8080)[1] != 8080  # the Service has it only for TCP


@both_versions
def test_only_the_annotated_destinations_see_the_vip(network, version):
    network.write_table(services=[service(to="192.0.2.0/24, 2001:db8::/32")])
    assert network.send(PODS[version])[0] == NODES[version]
    network.write_table(services=[service(to=f"192.0.2.0/24 10.20.30.0/25 {SERVERS[1]}")])
    assert network.send(PODS[version])[0] == VIPS[version]


@both_versions
@pytest.mark.parametrize("to", [None, "10.0.0.0/8, fc00::/7"])
def test_an_excepted_network_sees_the_normal_source(network, version, to):
    network.write_table(services=[service(to=to, except_to=", ".join(SERVERS))])
    assert network.send(PODS[version])[0] == NODES[version]
    network.write_table(services=[service(to=to, except_to="10.50.0.0/24")])
    assert network.send(PODS[version])[0] == VIPS[version]


@both_versions
def test_a_new_pod_waits_until_its_ip_address_is_known(network, version):
    known = pod("web", *OTHER_PODS, app="web")
    network.write_table(pod("mail"), known)
    sock = network.open(network.pods, PODS[version])
    assert network.send(OTHER_PODS[version])[0] == NODES[version]
    assert network.is_held(sock)
    assert network.is_held(sock)
    network.write_table()
    sock.sendto(b"?", (SERVERS[version], network.port))
    assert network.receive()[0] == VIPS[version]


def test_a_source_waits_once_for_each_new_pod(network):
    """While a pod has no known address, the first packets of unknown sources are dropped."""
    network.write_table(pod("first"))
    assert network.is_held(network.open(network.pods, PODS[0]))
    assert f"timeout {rules.WAIT_TIME}s" in network.nft(
        "list", "set", "inet", "crier-test-egress", "waiting-ipv4"
    )
    network.nft("flush", "set", "inet", "crier-test-egress", "waiting-ipv4")  # the time is over
    assert network.send(PODS[0])[0] == NODES[0]
    network.write_table(pod("first"), pod("second"))
    assert network.is_held(network.open(network.pods, PODS[0]))


def test_the_table_does_nothing_after_its_lease(network):
    """The *lease* is a set whose elements expire unless a speaker renews them."""
    network.write_table()
    network.nft("flush", "set", "inet", "crier-test-egress", lease.NAME)
    assert network.send(PODS[0])[0] == NODES[0]
    with closing(KernelTable("crier-test-egress")) as of_next_speaker:
        network.inside(lambda: of_next_speaker.refill(lease.NAME, lease.ELEMENTS))
    assert network.send(PODS[0])[0] == VIPS[0]


def normalize_ruleset(text):
    text = re.sub(r" timeout \w+(?=,| })", "", text)  # Linux 6.1 reports it only if a rule added the element
    return re.sub(r"\b(\d+)-\1\b", r"\1", text)  # nft 1.1 loads a range of one port as that port


@pytest.mark.parametrize("others", [{}, TWO_NODES])
@pytest.mark.root
def test_nft_saves_and_loads_the_table(network, others):
    ports = [("UDP", port) for port in range(1100, 65536, 700)]
    network.write_table(
        pod("mail", *PODS), pod("new"), services=[service(to="10.0.0.0/8,fc00::/7", ports=ports)], **others
    )
    assert network.is_held(network.open(network.pods, OTHER_PODS[0]))  # it may be the new pod
    saved = network.nft("--stateless", "list", "ruleset")
    netns.nft(network.node, f"flush ruleset\n{saved}")
    loaded = network.nft("--stateless", "list", "ruleset")
    assert normalize_ruleset(loaded) == normalize_ruleset(saved)
    assert [network.send(source)[0] for source in PODS] == list(VIPS)


@pytest.mark.parametrize("damage", ["delete table", "flush table"])
def test_the_table_returns_after_another_program_has_damaged_it(network, damage):
    network.write_table()
    network.nft(*damage.split(), "inet", "crier-test-egress")
    assert network.send(PODS[0])[0] == NODES[0]
    network.write_table()
    assert network.send(PODS[0])[0] == VIPS[0]


def test_a_flow_that_is_ended_gets_the_address_of_the_node(network):
    network.write_table(pod("one", *PODS), pod("two", *OTHER_PODS))
    socks = [network.open(network.pods, each[0]) for each in (PODS, OTHER_PODS)]

    def list_sources():
        return [network.send_on(each)[0] for each in socks]

    assert list_sources() == [VIPS[0]] * 2
    network.inside(network.table.remove)
    assert "crier" not in network.nft("list", "ruleset")
    assert list_sources() == [VIPS[0]] * 2  # conntrack keeps the SNAT
    # A flow is deleted if the lambda returns False.
    network.inside(lambda: flows.scan([VIP], lambda source, _: str(source) != PODS[0]))
    assert list_sources() == [NODES[0], VIPS[0]]


@pytest.mark.root
def test_a_large_table_is_one_transaction(network):
    services = [service(f"s{n}", [f"10.20.30.{n + 130}"], app=f"s{n}") for n in range(100)]
    pods = [pod(f"p{n}", f"10.245.{n // 250}.{n % 250}", app=f"s{n % 100}") for n in range(1000)]
    network.write_table(*pods, pod("mail", *PODS), services=[*services, service()])
    assert network.send(PODS[0])[0] == VIPS[0]
    network.write_table()
    assert "10.245." not in network.nft("list", "ruleset")


# ------------------------------------------------------------------------------------------ several networks


@both_versions
def test_a_route_by_an_address_that_only_the_speaker_of_a_node_publishes_gets_no_snat(network, version):
    def publish():  # returns what the speaker of node b publishes: `SECOND_ADDRESSES`
        link = LanLink(socket.if_nametoindex("eth0"), "eth0", b"")
        return describe_lan_addresses(
            NodeAddresses((InterfaceAddress(SECOND_ADDRESSES[0], "eth0"),), links=(link,))
        )

    network.write_table()
    early, target = network.open(network.pods, PODS[version]), PODS_BEHIND_THEM[version]
    assert network.send_on(early, target)[0] == VIPS[version]  # the gateway looks like an outside router
    network.write_table(published=netns.inside(network.server, publish))
    assert network.send(PODS[version], target)[0] == NODES[version]
    assert network.sweep() == 1
    assert network.send_on(early, target)[0] == NODES[version]


def test_replies_are_in_doubt_if_the_default_route_of_the_pods_avoids_the_interface_of_the_vip(network):
    def list_doubts():  # returns the destinations whose replies may get lost, with the outgoing interface
        (found,) = network.inside(
            lambda: find_doubts(network.planner.pods, network.networks.boundary)
        ).values()
        return [(str(each.network), each.interface) for each in found]

    links = (*OWN.links, LanLink(0, "eth1", b""))
    network.write_table(own=NodeAddresses((), (InterfaceSubnet("10.20.30.0/24", "eth0"),), links))
    assert list_doubts() == []
    network.stack.callback(netns.ip, network.node, "link del eth1", "rule del table 7")
    netns.ip(
        network.node,
        "link add eth1 up type veth peer name unplugged",
        "route add default via 10.50.0.1 dev eth1 onlink table 7",
        f"rule add from {PODS[0]} table 7",
    )
    assert list_doubts() == [("0.0.0.0/0", "eth1")]


# ----------------------------------------------------------------------------------------- stale UDP entries


@both_versions
def test_udp_flows_follow_the_plan_and_all_others_stay(network, version):
    listener = network.open(network.server, SERVERS[version], kind=socket.SOCK_STREAM)
    listener.listen()
    network.open(network.pods, PODS[version], kind=socket.SOCK_STREAM).connect(listener.getsockname())
    network.send(OTHER_PODS[version])
    for inside in (OTHER_NODES, REMOTE_PODS, ROUTED_PODS, CLUSTER_IPS):
        network.send(PODS[version], inside[version])
    tunnel = network.open(network.pods, PODS[version], 5182)
    assert network.send_on(tunnel)[0] == NODES[version]

    for exception, source in ((None, VIPS), (SERVERS[version], NODES)):
        network.write_table(services=[service(except_to=exception)])
        assert network.sweep() == 1  # only the entry of `tunnel`
        assert network.send_on(tunnel) == (source[version], 5182)
        assert network.sweep() == 0


@both_versions
def test_a_flow_gets_its_own_port_when_the_other_node_has_no_pod_any_more(network, version):
    network.write_table(**TWO_NODES)
    sock = network.open(network.pods, PODS[version], 500)
    assert network.send_on(sock)[1] != 500
    assert network.sweep() == 0
    # This datagram's entry occupies the VIP's port 500, so the sweep must delete it too.
    network.listener.sendto(b"stray", (VIPS[1] if version else f"::ffff:{VIP}", 500))
    network.write_table()
    network.sweep()
    assert network.send_on(sock) == (VIPS[version], 500)


@pytest.mark.parametrize(("status", "is_deleted"), [(0, True), (IPS_SEEN_REPLY, False)])
def test_an_inbound_flow_loses_its_port_only_if_it_has_got_no_reply(monkeypatch, status, is_deleted):
    pod_address, server = (ip_address(each).packed for each in (PODS[0], "192.0.2.2"))
    # The fields: source, source and port after SNAT, server, its port, protocol.  `inbound` occupies the port
    # that `rewritten` should get back.  `_list_stale` returns the entries to delete for that.
    rewritten = flows.Flow(pod_address, VIP.packed, 20000, server, 500, socket.IPPROTO_UDP)
    inbound = flows.Flow(server, server, 500, VIP.packed, 500, socket.IPPROTO_UDP)._replace(status=status)
    monkeypatch.setattr(flows, "find_port_holder", lambda _: inbound)
    assert (inbound in _list_stale(rewritten, Mismatch.REWRITTEN_PORT)) is is_deleted


@both_versions
def test_a_flow_gets_its_own_port_when_the_pod_that_had_it_has_gone(network, version):
    services, new = [service(ports=[("UDP", 5060)])], pod("new", *PODS)
    network.write_table(pod("old", *OTHER_PODS), new, services=services)
    network.send(OTHER_PODS[version], port=5060)  # the old pod occupies the port
    sock = network.open(network.pods, PODS[version], 5060)
    assert network.send_on(sock)[1] != 5060
    assert network.sweep() == 0
    network.write_table(new, services=services)
    network.scan()
    assert network.sweep() == 1
    assert network.send_on(sock) == (VIPS[version], 5060)


def test_a_flow_leaves_a_port_that_another_node_has_taken(network):
    network.write_table(**TWO_NODES)
    sock = network.open(network.pods, PODS[0])
    block = network.send_on(sock)[1] // 256
    network.write_table(b=f"{VIP}=99/{1 << block:x}/0")  # the higher serial wins
    assert network.sweep() == 1
    assert network.send_on(sock)[1] // 256 != block


def test_a_flow_whose_source_other_rules_decide_is_not_deleted_for_ever(network):
    netns.nft(
        network.node, "table ip first { chain c { type nat hook postrouting priority 50; masquerade; }; }"
    )
    network.stack.callback(netns.nft, network.node, "delete table ip first")
    network.write_table()
    sock, deletions = network.open(network.pods, PODS[0]), 0
    for _ in range(MAX_TRIES + 2):
        assert network.send_on(sock)[0] == NODES[0]
        deletions += network.sweep()
    assert deletions == MAX_TRIES  # priority 50 runs before Crier's SNAT, so the entry is stale each time


# ------------------------------------------------------------------------------------------- port exhaustion


def test_3000_short_connections_to_one_server_lose_no_syn_while_two_nodes_send(network):
    network.write_table(**TWO_NODES)
    listener = network.open(network.server, SERVERS[0], kind=socket.SOCK_STREAM)
    listener.listen()

    def connect(port):
        with socket.socket() as sock:
            sock.settimeout(PATIENCE)
            sock.bind((PODS[0], port))
            sock.connect(listener.getsockname())
            accepted, source = listener.accept()
        accepted.close()
        return source

    before = network.inside(count_failed_inserts)  # conntrack's count of packets that found no free port
    sources = netns.inside(network.pods, lambda: {connect(port) for port in range(10000, 13000)})
    assert network.inside(count_failed_inserts) == before
    assert {address for address, _ in sources} == {VIPS[0]}
    assert len(sources) > 2900, "not every kernel reuses the port of a closed connection"


def test_real_exhaustion_is_found(network):
    network.write_table(b=f"{VIP}=1/{(1 << 255) - 1:x}/0")  # leaves one block to this node
    exhausted, ports = ExhaustedPorts(), {VIP: network.planner.ports[VIP].total}

    def query(count):
        for port in range(10000, 10000 + count):
            with socket.socket(type=socket.SOCK_DGRAM) as sock:
                sock.bind((PODS[0], port))
                sock.sendto(b"?", (SERVERS[0], network.port))

    for count in (0, 300):  # the first round only reads the kernel's counter of failures
        netns.inside(network.pods, lambda count=count: query(count))
        exhausted.update(network.scan(), ports, network.inside(count_failed_inserts), now=0)
    found = exhausted.recent[VIP]
    assert (str(found.server), found.server_port, found.ports) == (SERVERS[0], network.port, 256)
    assert exhausted.drops[VIP] == 300 - found.flows  # the datagrams that got no port
