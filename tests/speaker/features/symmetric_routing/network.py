"""One node with a management network and two networks for VIPs, behind a stateful router.  It has no speaker.

    far --- router --- lan0: the node's default route, the client `near`
                   --- lan1, lan2: the VIPs; on lan1 also `peer`, which has a pod and a second router's client

On network N, the router is host 1, the node 11, and the VIPs are 201 and following, one for each backend.
CRIER_TEST_VLANS=1 makes the networks tagged VLANs on one link, which not every kernel has.
"""

import os
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from ipaddress import ip_interface, ip_network
from types import SimpleNamespace

from lab.host import netns, run_directory
from lab.outside.calls import Call, ask
from lab.outside.server import SERVING
from speaker.features.symmetric_routing.plan import ReturnPath, Uplink
from tests.tools.waiting import PATIENCE

FAR, PODS, PEER_PODS, BRANCH = 7, 8, 9, 6
BACKENDS = {"pod": (201, PODS, 2), "host": (202, 0, 11), "peer": (203, PEER_PODS, 2)}
"""The number of each one's VIPs, and its own network and number."""
CLIENTS = {"far": ("far", FAR, 2), "near": ("near", 0, 100), "branch": ("peer", BRANCH, 2)}
_FIREWALL = """table inet firewall { chain forward { type filter hook forward priority 0
    fib saddr . iif oif missing drop; ct state invalid drop
    limit rate over 5000/second burst 1000 packets drop; }; }"""


def pair(network, host):
    return f"10.70.{network}.{host}", f"fd00:7{network}::{host}"


def prefixed(network, host=0):
    return [f"{each}/{length}" for each, length in zip(pair(network, host), (24, 64), strict=True)]


def _address(interface, network, host):
    four, six = prefixed(network, host)
    return (
        f"link set {interface} up",
        f"addr add {four} dev {interface}",
        f"addr add {six} dev {interface} nodad",
    )


def _route(destinations, network, host):
    return [f"route add {to} via {via}" for to, via in zip(destinations, pair(network, host), strict=True)]


class Network:
    def __init__(self, run):
        self.hosts = {name: run.netns(name) for name in ("node", "router", "far", "near", "peer", "pod")}
        self.node, router = self.hosts["node"], self.hosts["router"]
        for name in self.hosts.values():
            netns.add(name)
            netns.ip(name, "link set lo up")
            forwarding = {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1}
            netns.set_sysctls(
                name,
                {
                    **forwarding,
                    "ipv6/conf/default/accept_dad": 0,
                    "bridge/bridge-nf-call-iptables": 0,
                    "bridge/bridge-nf-call-ip6tables": 0,
                },
            )
        self._connect_node(router)
        for name, network, number, other in (
            ("far", FAR, 2, router),
            ("near", 0, 100, router),
            ("peer", 1, 12, router),
            ("pod", PODS, 2, self.node),
        ):
            attach = (
                [f"link set to-{name} up master br{network}"]
                if network < 3
                else _address(f"to-{name}", network, 1)
            )
            netns.ip(other, f"link add to-{name} type veth peer name eth0 netns {self.hosts[name]}", *attach)
            netns.ip(
                self.hosts[name],
                *_address("eth0", network, number),
                *_route(["default"] * 2, network, 11 if name == "peer" else 1),
            )
        for network in (PEER_PODS, BRANCH):
            netns.ip(self.hosts["peer"], *_address("lo", network, 2))
            netns.ip(self.node, *_route(prefixed(network), 1, 12))
        netns.nft(router, _FIREWALL)
        self._add_services(router)

    def _connect_node(self, router):
        if tagged := os.environ.get("CRIER_TEST_VLANS"):
            netns.ip(router, f"link add trunk type veth peer name trunk netns {self.node}")
        for lan in range(3):
            for host in (router, self.node) if tagged else ():
                netns.ip(host, "link set trunk up", f"link add lan{lan} link trunk type vlan id {10 + lan}")
            if not tagged:
                netns.ip(router, f"link add lan{lan} type veth peer name lan{lan} netns {self.node}")
            bridge = f"link add br{lan} address 02:00:00:00:00:0{lan} type bridge mcast_snooping 0"
            netns.ip(router, bridge, f"link set lan{lan} up master br{lan}", *_address(f"br{lan}", lan, 1))
            netns.ip(self.node, *_address(f"lan{lan}", lan, 11))
        netns.ip(self.node, *_route(["default"] * 2, 0, 1))

    def _add_services(self, router):
        """Do the work of the speaker's ARP and NDP, and of kube-proxy."""
        rules = []
        for lan in (1, 2):
            mac = self.run("cat", f"/sys/class/net/lan{lan}/address").strip()
            vips = [vip for number, _, _ in BACKENDS.values() for vip in pair(lan, number)]
            netns.ip(router, *(f"neigh add {vip} lladdr {mac} dev br{lan}" for vip in vips))
            netns.ip(self.hosts["peer"], *(f"neigh add {vip} lladdr {mac} dev eth0" for vip in vips))
            for number, *backend in BACKENDS.values():
                for ip, vip, to in zip(("ip", "ip6"), pair(lan, number), pair(*backend), strict=True):
                    rules.append(f"{ip} daddr {vip} dnat {ip} to {to};")
        hook = "type nat hook prerouting priority -100"
        netns.nft(self.node, f"table inet proxy {{ chain services {{ {hook}; {' '.join(rules)} }}; }}")

    def run(self, *command):
        return netns.run("ip", "netns", "exec", self.node, *command)

    def list_paths(self, lans=(1, 2)):
        return [
            ReturnPath(lan, Uplink(ip_interface(gateway), f"lan{lan}", index), frozenset({ip_network(pool)}))
            for lan in lans
            for index in [int(self.run("cat", f"/sys/class/net/lan{lan}/ifindex"))]
            for gateway, pool in zip(prefixed(lan, 1), prefixed(lan), strict=True)
        ]

    def describe(self):
        """Return all that symmetric routing could change."""
        commands = "ip rule; ip -6 rule; ip route show table all; nft list ruleset"
        return sorted(self.run("sh", "-c", f"{commands}; grep -r . /proc/sys/net/ipv4/conf").splitlines())

    def try_flows(self, client, backends=("pod", "host"), lans=(1, 2), patience=PATIENCE):
        """Return for TCP and UDP flows of both families whether the backend replies and sees the client."""
        host, *place = CLIENTS[client]
        source = SimpleNamespace(name=client, netns=self.hosts[host], addresses=pair(*place))
        vips = [vip for lan in lans for each in backends for vip in pair(lan, BACKENDS[each][0])]
        with ExitStack() as stack:
            calls = [stack.enter_context(Call(source, vip, kind)) for vip in vips for kind in ("TCP", "UDP")]
            return {
                repr(call): each.address in source.addresses
                for call, each in ask(calls, patience, size=3000).items()
            }

    def check(self, *arguments, **more):
        failed = [flow for flow, works in self.try_flows(*arguments, **more).items() if not works]
        assert not failed, failed


@contextmanager
def open_network():
    with run_directory.create() as run, ExitStack() as servers:
        network = Network(run)
        for name, (_, *place) in BACKENDS.items():
            inside = "ip", "netns", "exec", network.hosts.get(name, network.node)
            command = *inside, sys.executable, "-m", "lab.outside.server", *pair(*place)
            server = servers.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            servers.callback(server.kill)
            assert SERVING in server.stdout.readline()
        yield network
