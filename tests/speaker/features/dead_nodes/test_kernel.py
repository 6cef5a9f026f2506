"""Tests the table in a real kernel, on a node that routes between a client and the host of all pods.

The node has the rules of a kube-proxy that always chooses pod 3, admits only client 2, masquerades by a mark,
and forwards nothing else.  `send` returns the pod at which a flow's packet arrives.  A pod replies
only if asked to.
"""

import selectors
import socket
from contextlib import ExitStack
from ipaddress import ip_address

import pytest

from crier.net.nftables import lease
from crier.net.nftables.table import KernelTable
from lab.host import netns, run_directory
from speaker.features.dead_nodes import flows
from speaker.features.dead_nodes.rules import make_table
from tests.speaker.features.dead_nodes.builders import VIP4, VIP6, endpoint_slice, plan, pod, service
from tests.tools.waiting import PATIENCE

pytestmark = pytest.mark.netns

MARK = 1 << 15
PORTS = [{"name": each.lower(), "protocol": each, "port": 80} for each in ("TCP", "UDP")]
PROXY = f"""table inet proxy {{
  chain services {{
    ip saddr != {{ 10.1.0.1, 10.1.0.2 }} return
    ip6 saddr != {{ fd00:1::1, fd00:1::2 }} return
    ip daddr {VIP4} meta l4proto {{ tcp, udp }} meta mark set {MARK} dnat ip to 10.2.0.3:8080
    ip6 daddr {VIP6} meta l4proto {{ tcp, udp }} meta mark set {MARK} dnat ip6 to [fd00:2::3]:8080
  }}
  chain in {{ type nat hook prerouting priority -100; jump services; }}
  chain out {{ type nat hook output priority -100; jump services; }}
  chain snat_ {{ type nat hook postrouting priority 100; meta mark {MARK} masquerade; }}
  chain pass {{ type filter hook forward priority 0; policy drop
    limit rate over 2000/second burst 500 packets drop; meta mark {MARK} accept; ct status dnat accept; }}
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
        self.client, self.node, self.pods = map(run.netns, ("client", "node", "pods"))
        for name in (self.client, self.node, self.pods):
            netns.add(name)
            netns.set_sysctls(name, {"ipv6/conf/default/accept_dad": 0})
        netns.set_sysctls(self.node, {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
        for network, (name, numbers) in enumerate(((self.client, (2, 9)), (self.pods, (3, 4, 5))), 1):
            link = f"link add lan{network} type veth peer name eth0 netns {name}"
            netns.ip(self.node, link, *add_addresses(f"lan{network}", network, 1))
            netns.ip(name, *add_addresses("eth0", network, *numbers))
        netns.ip(self.client, f"route add {vip} via {host(vip, 1, 1)}")
        netns.ip(self.node, f"route add {vip} dev lan1")
        netns.nft(self.node, PROXY)
        self.table = KernelTable("crier-test")
        stack.callback(self.table.close)
        self._servers = stack.enter_context(selectors.DefaultSelector())
        for number in (3, 4, 5):
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                server = self._open(self.pods, kind, host(vip, 2, number), 8080)
                if kind == socket.SOCK_STREAM:
                    server.listen()
                self._servers.register(server, selectors.EVENT_READ, number)

    def _open(self, space, kind, address, port=0):
        sock = self._stack.enter_context(netns.open_socket(space, self.family, kind))
        sock.settimeout(PATIENCE)
        sock.bind((address, port))
        return sock

    def open_flow(self, kind=socket.SOCK_DGRAM, source=2):
        """Open a flow to the VIP.  The source 1 is the node itself."""
        sock = self._open(self.node if source == 1 else self.client, kind, host(self.vip, 1, source))
        sock.connect((self.vip, 80))
        return sock

    def send(self, flow, *, replies=False):
        flow.send(b"?")
        ((key, _),) = self._servers.select(PATIENCE)
        if flow.type == socket.SOCK_STREAM:
            self._stack.enter_context(key.fileobj.accept()[0])
            return key.data
        _, sender = key.fileobj.recvfrom(9)
        assert ip_address(sender[0]) == ip_address(host(self.vip, 2, 1)), "it is masqueraded"
        if replies:
            key.fileobj.sendto(b"!", sender)
            assert flow.recv(9) == b"!"
        return key.data

    def avoid(self, *dead, **spec):
        pods = [pod(host(self.vip, 2, number), f"node-{number}") for number in (3, 4, 5)]
        slices = [endpoint_slice(pods, ports=[{**each, "port": 8080} for each in PORTS])]
        gone = {f"node-{number}": True for number in dead}
        detours = plan([service(vips=[self.vip], ports=PORTS, **spec)], slices, gone).detours
        netns.inside(self.node, lambda: self.table.write(lease.renew(make_table(detours, MARK))))
        return detours

    def list_chosen_pods(self, *arguments):
        return {self.send(self.open_flow(*arguments)) for _ in range(40)}


@pytest.fixture(params=[VIP4, VIP6])
def network(request):
    with run_directory.create() as run, ExitStack() as stack:
        yield Network(run, stack, request.param)


def test_new_flows_go_to_all_living_pods_until_the_lease_ends(network):
    assert network.list_chosen_pods() == {3}
    network.avoid(3)
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        assert network.list_chosen_pods(kind, 2) == network.list_chosen_pods(kind, 1) == {4, 5}
    network.avoid(3, 4)
    assert network.list_chosen_pods() == {5}
    listing = netns.run("nsenter", f"--net={netns.path(network.node)}", "nft", "list", "ruleset")
    assert "timeout 5s" in listing
    netns.nft(network.node, f"flush set inet crier-test {lease.NAME}")
    assert network.list_chosen_pods() == {3}
    network.avoid(3, 4)
    assert network.list_chosen_pods() == {5}


def test_a_source_that_kube_proxy_refuses_does_not_get_in(network):
    network.avoid(3, loadBalancerSourceRanges=["198.51.100.0/24", "10.1.0.2/31", "fd00:1::2/127"])
    denied = network.open_flow(source=9)
    denied.send(b"?")
    assert network.list_chosen_pods() == {4, 5}, "no pod has got a further datagram"
    network.avoid(3, 4)
    assert network.send(network.open_flow(source=9)) == 5, "without the ranges"


def test_only_flows_without_a_reply_leave_a_dead_pod(network):
    replied, unreplied = network.open_flow(), network.open_flow()
    assert network.send(replied, replies=True) == network.send(unreplied) == 3
    network.avoid(3, 4)
    one_way = network.open_flow()
    assert network.send(one_way) == 5
    assert network.send(unreplied) == 3
    detours = network.avoid(3)
    network.avoid(3, 5)
    netns.inside(network.node, lambda: flows.delete_unreplied(detours))
    assert [network.send(each) for each in (replied, unreplied, one_way)] == [3, 4, 5]
