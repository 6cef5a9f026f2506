"""Changes the network of random nodes, and measures how soon one node on the LAN answers for each VIP again.

    python -m tests.e2e.long.network_changes [--minutes 5] [--seed N] [--patience 1.0]

Needs root.  The lab has three nodes with a network for Kubernetes and two LANs, on which a client asks for
the VIPs by ARP and neighbor discovery.  Random changes of addresses, netmasks, routes, links, IPv6 settings
and bridges come and go on all nodes.  After each, exactly one node must answer for each VIP within
`--patience` seconds, if at least one is connected.  An interface that returns counts after another second,
because a loose cable must not move VIPs.
"""

from __future__ import annotations

import argparse
import random
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Any, Final

import trio

from crier.net import arp, ndp
from crier.net.ethernet import BROADCAST
from crier.net.responders import decode_owner
from lab.cluster import Cluster, ClusterSettings, check_machine
from lab.errors import LabError
from lab.host import netns, run_directory
from lab.node.kubelet import SYSTEM
from lab.services import LabService, ServicePort
from speaker.dataplane.l2.carrier import SETTLE_TIME

NODES: Final = 3
ETH_P_ALL: Final = 3
ROUND: Final = 0.08
"""Seconds in which the nodes must answer one query."""
LIMIT: Final = 15.0
"""Seconds after which a VIP counts as lost."""


@dataclass(frozen=True, slots=True)
class Network:
    """One of the two LANs."""

    interface: str
    port: str
    """Start of the names of the switch's ports."""
    ipv4: str
    ipv6: str
    """The addresses of a node without the last part, which is `1` and the node's number."""


LAN: Final = Network("eth0", "", "172.30.0.", "fd00:c71e:7::")
SECOND: Final = Network("eth2", "second-", "10.65.0.", "fd00:65::")
POOLS: Final = {
    "lan": (LAN, ()),
    "second": (SECOND, ("10.65.0.172-10.65.0.190", "fd00:65::172-fd00:65::190")),
    "elsewhere": (LAN, ("172.20.10.200-172.20.10.220",)),  # in no subnet of the nodes
}
FAMILIES: Final = {
    "lan4": ("lan", ("IPv4",)), "lan6": ("lan", ("IPv6",)), "lan46": ("lan", ("IPv4", "IPv6")),
    "second4": ("second", ("IPv4",)), "second6": ("second", ("IPv6",)), "second4b": ("second", ("IPv4",)),
    "elsewhere4": ("elsewhere", ("IPv4",)), "elsewhere4b": ("elsewhere", ("IPv4",)),
}  # fmt: skip


@dataclass(frozen=True, slots=True)
class PoolService(LabService):
    """A Service that gets its addresses from one pool."""

    pool: str = ""

    def manifest(self, *, prefer_same_node: bool) -> dict[str, Any]:
        manifest = LabService.manifest(self, prefer_same_node=prefer_same_node)
        manifest["metadata"]["annotations"] = {"metallb.io/address-pool": self.pool}
        return manifest


@dataclass(frozen=True, slots=True)
class Change:
    """A change of one interface of a node."""

    name: str
    do: tuple[str, ...]
    """`ip` commands with the fields of `Nodes.fields`.  Those that begin with `switch:` run at the switch."""
    undo: tuple[str, ...]
    breaks: frozenset[str] = frozenset()
    """The IP versions that do not work on this interface meanwhile."""


V6: Final = "addr add {ipv6}/64 dev {interface} nodad"
BOTH: Final = frozenset({"IPv4", "IPv6"})
OF_INTERFACES: Final = (
    Change(
        "another netmask",
        ("addr add {ipv4}/23 dev {interface}", "addr del {ipv4}/24 dev {interface}"),
        ("addr add {ipv4}/24 dev {interface}", "addr del {ipv4}/23 dev {interface}"),
    ),
    Change(
        "an address from DHCPv6",
        (
            "addr del {ipv6}/64 dev {interface}", "addr add {ipv6}/128 dev {interface} nodad",
            "route add {subnet6} dev {interface} proto ra",
        ),
        ("route del {subnet6} dev {interface} proto ra", "addr del {ipv6}/128 dev {interface}", V6),
    ),
    Change(
        "no addresses",
        ("addr del {ipv4}/24 dev {interface}", "addr del {ipv6}/64 dev {interface}"),
        ("addr add {ipv4}/24 dev {interface}", V6),
        BOTH,  # the node cannot reach the clients
    ),
    Change("interface down", ("link set {interface} down",), ("link set {interface} up", V6), BOTH),
    Change("no carrier", ("switch:link set {port} down",), ("switch:link set {port} up",), BOTH),
    Change(
        "no link-local address",
        ("addr del {local}/64 dev {interface}",), ("addr add {local}/64 dev {interface} nodad",),
        frozenset({"IPv6"}),
    ),
)  # fmt: skip
OF_NODES: Final = (
    *(Change(
        f"a container network {subnet}",
        (
            "link add br-0a1b2c3d type bridge", f"addr add {subnet} dev br-0a1b2c3d",
            "link set br-0a1b2c3d up", "link add veth1a2b type veth peer name inside",
            "link set veth1a2b master br-0a1b2c3d up", "link set inside up",
        ),
        ("link del veth1a2b", "link del br-0a1b2c3d"),
    )
    for subnet in ("172.20.0.1/16", "172.30.0.193/26", "10.64.0.1/10")),
    Change(
        "an address around a pool",
        ("addr add 172.20.0.1{number}/16 dev eth0",), ("addr del 172.20.0.1{number}/16 dev eth0",),
    ),
    Change(
        "a VLAN around a pool",
        (
            "link add link eth0 name eth0.7 type vlan id 7", "addr add 172.20.0.1{number}/16 dev eth0.7",
            "link set eth0.7 up",
        ),
        ("link del eth0.7",),
    ),
    Change("another route", ("route add 172.20.10.0/24 dev eth0",), ("route del 172.20.10.0/24 dev eth0",)),
)  # fmt: skip


@dataclass(slots=True)
class Soak:
    cluster: Cluster
    rng: random.Random
    say: Callable[[str], None]
    patience: float
    active: dict[tuple[str, str], Change] = field(default_factory=dict)
    """The changes that are in force, by node and interface; "" stands for the node itself."""
    vips: dict[str, tuple[str, Network, tuple[str, ...]]] = field(default_factory=dict)
    """For each VIP its Service, its LAN, and the IP versions of the Service."""
    owners: dict[str, str] = field(default_factory=dict)
    """The node with each MAC address."""
    sockets: dict[str, socket.socket] = field(default_factory=dict)
    late: list[float] = field(default_factory=list)
    slowest: float = 0.0
    changes: int = 0
    settled_at: float = 0.0
    """When the interface that has returned last counts again.  The next change may leave no other one."""

    async def run(self, seconds: float) -> None:
        """Start the cluster, and change its network for `seconds`.  Raises LabError if it does not start."""
        await self.cluster.start(self.say)
        await trio.to_thread.run_sync(self._connect_second_lan)
        await trio.to_thread.run_sync(self._create_pools)
        services = await self.cluster.addresses()
        for name, addresses in services.items():
            pool, families = FAMILIES[name]
            self.vips |= dict.fromkeys(addresses, (name, POOLS[pool][0], families))
        await trio.to_thread.run_sync(self._wait, "the start", LIMIT)
        end = time.monotonic() + seconds
        while time.monotonic() < end or self.active:
            await trio.to_thread.run_sync(self._change, time.monotonic() >= end)

    def _connect_second_lan(self) -> None:
        lan = self.cluster.lan
        lan.limit_frames()
        netns.ip(lan.switch, "link add second type bridge", "link set second up")
        for number, host in enumerate([*lan.nodes.values(), lan.client], 1):
            port = f"second-{host.name}"
            netns.ip(lan.switch, f"link add {port} type veth peer name eth2 netns {host.netns}",
                     f"link set {port} master second up")  # fmt: skip
            last = 10 + number if host is not lan.client else 100
            netns.ip(host.netns, f"addr add {SECOND.ipv4}{last}/24 dev eth2",
                     f"addr add {SECOND.ipv6}{last}/64 dev eth2 nodad", "link set eth2 up")  # fmt: skip
            for interface in ("eth0", "eth2"):
                self.owners[_mac(host.netns, interface)] = host.name
        for interface in ("eth0", "eth2"):
            sock = netns.open_socket(lan.client.netns, socket.AF_PACKET, socket.SOCK_RAW, 0)
            sock.bind((interface, ETH_P_ALL))
            self.sockets[interface] = sock

    def _create_pools(self) -> None:
        for name, (_, addresses) in POOLS.items():
            if addresses:
                self._create("IPAddressPool", name, {"addresses": list(addresses), "autoAssign": False})
                # Without a subnet, only this list shows on which LAN the addresses are.
                interfaces = ["eth0"] if name == "elsewhere" else []
                self._create("L2Advertisement", name, {"ipAddressPools": [name], "interfaces": interfaces})

    def _create(self, kind: str, name: str, spec: dict[str, Any]) -> None:
        api, metadata = "metallb.io/v1beta1", {"name": name, "namespace": SYSTEM}
        path = f"/apis/{api}/namespaces/{SYSTEM}/{kind.lower()}s"
        self.cluster.kubelet.api.create(
            path, {"apiVersion": api, "kind": kind, "metadata": metadata, "spec": spec}
        )

    # ------------------------------------------------------------------------------------------- changes

    def _change(self, undo_all: bool) -> None:
        """Make or undo a random change, and wait for the answers."""
        node = self.rng.choice(sorted(self.cluster.lan.nodes))
        place = node, self.rng.choice(("", LAN.interface, SECOND.interface))
        if undo_all:
            place = next(iter(self.active))
        change = self.active.pop(place, None)
        what = f"{place[0]} {place[1]}: "
        if change is not None:
            what += f"no longer {change.name}"
            self._apply(place, change.undo)
        elif undo_all:
            return
        else:
            change = self.active[place] = self.rng.choice(OF_INTERFACES if place[1] else OF_NODES)
            what += change.name
            self._apply(place, change.do)
        self.changes += 1
        if change.breaks and place not in self.active:
            self.settled_at = time.monotonic() + SETTLE_TIME
        self._wait(what, self.patience + max(0.0, self.settled_at - time.monotonic()))

    def _apply(self, place: tuple[str, str], commands: Iterable[str]) -> None:
        host, network = self.cluster.lan.nodes[place[0]], SECOND if place[1] == SECOND.interface else LAN
        number = place[0].rpartition("-")[2]
        local = ndp_local(_mac(host.netns, network.interface))
        fields = {
            "interface": network.interface, "number": number, "ipv4": f"{network.ipv4}1{number}",
            "ipv6": f"{network.ipv6}1{number}", "subnet6": f"{network.ipv6}/64", "local": local,
            "port": f"{network.port}{host.name}",
        }  # fmt: skip
        for command in commands:
            text = command.format(**fields)
            with suppress(LabError):  # for example, an interface that was down has lost its route already
                if text.startswith("switch:"):
                    netns.ip(self.cluster.lan.switch, text.removeprefix("switch:"))
                else:
                    netns.ip(host.netns, text)

    def _connected(self, network: Network, families: tuple[str, ...]) -> set[str]:
        """Return the nodes on whose interface in a network these IP versions work."""
        return {
            node
            for node in self.cluster.lan.nodes
            if (change := self.active.get((node, network.interface))) is None
            or change.breaks.isdisjoint(families)
        }

    # ------------------------------------------------------------------------------------------- answers

    def _wait(self, what: str, patience: float) -> None:
        """Wait until exactly one node answers for each VIP that a node can have.  Report if it takes too
        long."""
        began, wrong = time.monotonic(), dict[str, str]()
        while True:
            answers = self._ask()
            now = time.monotonic() - began
            wrong = {
                address: f"{service} {address} by {', '.join(sorted(answers[address])) or 'no node'}"
                for address, (service, network, families) in self.vips.items()
                if len(answers[address]) != 1 and self._connected(network, families)
            }
            if not wrong or now > LIMIT:
                break
        self.slowest = max(self.slowest, now)
        if wrong or now > patience:
            self.late.append(now)
            state = f"answered {'; '.join(wrong.values())}" if wrong else "right again"
            self.say(f"LATE {now:5.2f} s  {what}: {state}")
            others = (f"{' '.join(place)} {change.name}" for place, change in self.active.items())
            self.say(f"                in force: {'; '.join(others)}")

    def _ask(self) -> dict[str, set[str]]:
        """Ask both LANs for all VIPs, and return the nodes that answer for each."""
        answers: dict[str, set[str]] = {address: set() for address in self.vips}
        client = self.cluster.lan.client.netns
        for interface, sock in self.sockets.items():
            mac = bytes.fromhex(_mac(client, interface).replace(":", ""))
            source = ip_address(ndp_local(mac.hex(":"))).packed
            for address, (_, network, _) in self.vips.items():
                if network.interface == interface:
                    packed = ip_address(address).packed
                    if len(packed) == 4:  # no ARP probe, to which a new Service would leave its address
                        sender = ip_address(f"{network.ipv4}100").packed
                        sock.send(arp.unicast_request(mac, sender, packed, BROADCAST))
                    else:
                        sock.send(ndp.solicit(mac, source, packed))
        for interface, sock in self.sockets.items():
            for frame in _receive(sock, ROUND):
                for address, (_, network, _) in self.vips.items():
                    if network.interface == interface and (owner := decode_owner(frame, ip_address(address))):
                        answers[address].add(self.owners.get(owner, owner))
        return answers


def _receive(sock: socket.socket, seconds: float) -> Iterator[bytes]:
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        sock.settimeout(left)
        with suppress(TimeoutError):
            frame, origin = sock.recvfrom(2048)
            if origin[2] != socket.PACKET_OUTGOING:
                yield frame


def _mac(namespace: str, interface: str) -> str:
    return netns.inside(
        namespace, lambda: netns.run("ip", "-br", "link", "show", "dev", interface).split()[2]
    )


def ndp_local(mac: str) -> str:
    """Return the link-local address that the kernel gives an interface (RFC 4291 appendix A)."""
    octets = bytes.fromhex(mac.replace(":", ""))
    return str(
        ip_address(b"\xfe\x80" + bytes(6) + bytes([octets[0] ^ 2]) + octets[1:3] + b"\xff\xfe" + octets[3:])
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=5.0)
    parser.add_argument("--seed", type=int, help="a random one by default")
    parser.add_argument("--patience", type=float, default=1.0, help="seconds; more on a busy machine")
    options = parser.parse_args()
    seed = random.SystemRandom().randrange(2**32) if options.seed is None else options.seed
    began = time.monotonic()

    def say(text: str) -> None:
        print(f"{time.monotonic() - began:7.1f} s  {text}", flush=True)

    say(f"seed {seed}, {options.minutes:g} minutes")
    check_machine()
    ports = (ServicePort("http", "TCP", 80, 8080),)
    services = tuple(
        PoolService(name, families, ports, "Cluster", "", pool) for name, (pool, families) in FAMILIES.items()
    )
    with run_directory.create() as run:
        cluster = Cluster(run, ClusterSettings(NODES, services, fabric=True))
        soak = Soak(cluster, random.Random(seed), say, options.patience)
        trio.run(soak.run, options.minutes * 60)
    say(f"{soak.changes} changes, {len(soak.late)} late, slowest {soak.slowest:.2f} s, seed {seed}")
    return int(bool(soak.late))


if __name__ == "__main__":
    sys.exit(main())
