"""A client and three nodes on a LAN, with the real rules.  All nodes accept two VIPs, as with kube-proxy."""

from __future__ import annotations

import random
import select
import socket
import struct
from contextlib import ExitStack, closing, contextmanager, suppress

from lab.host import netns
from speaker.connections import shares
from speaker.connections.ruleset import Rules
from speaker.connections.sets import FAMILIES, pack
from speaker.connections.shares import Port, Share, weigh
from speaker.connections.table import Table
from speaker.controlplane.connections import probes
from speaker.controlplane.connections.paths import Paths
from speaker.ipc.messages import LanLink, MemberStatus
from tests.speaker.lan import lan
from tests.waiting import PATIENCE

VIPS = ("10.77.0.200", "fd77::200")
IDLE_VIPS = ("10.77.0.201", "fd77::201")
"""No node accepts these."""
NODES = ("a", "b", "c")
PORT = 5000
_CAP = "table bridge cap { chain every { type filter hook forward priority 0; limit rate over 20000/second burst 5000 packets drop; }; }"  # noqa: E501


def open_socket(station, vip, kind=socket.SOCK_STREAM):
    sock = netns.inside(
        station.namespace, lambda: socket.socket(socket.AF_INET6 if ":" in vip else socket.AF_INET, kind)
    )
    sock.settimeout(PATIENCE)
    return sock


def wait_for_one(socks):
    readable, _, _ = select.select(list(socks), [], [], PATIENCE)
    assert readable, "nothing arrives"
    return readable[0]


class Node:
    def __init__(self, station):
        self.station, self.name = station, station.name
        self.mac = bytes.fromhex(station.mac().replace(":", ""))
        self.link = LanLink(self.inside(lambda: socket.if_nametoindex("eth0")), "eth0", self.mac)
        self.table, self.sizes = None, ()

    def inside(self, function):
        return netns.inside(self.station.namespace, function)

    def write(self, contents, lease=0):
        rules = Rules(((self.link.index, "eth0"),), 3600, self.sizes)
        self.table.write(rules, contents, lease)

    def know(self, others, silent=(), ready=NODES):
        """Write the sets that `Paths` makes if these nodes have answered its tests."""
        paths = Paths(self.name, 5.0, random.Random(1))
        paths.set_links([self.link])
        macs = {each.name: (each.mac,) for each in others}

        def members(unreachable):
            return [
                MemberStatus(
                    name, "", 0, "alive", name not in unreachable, balances=name in ready, keeps=True
                )
                for name in macs
            ]

        paths.set_members(members(()), macs, 0.0)
        paths.answered([test.number for test in paths.tick(0.0, {})], 0.0)
        paths.set_members(members(silent), macs, 1.0)
        self.write(paths.list_elements(serves=self.name in ready))

    def share(self, weights, *, sticky=False, gone=False, more=None):
        """Spread two Services, on `PORT` and the next one.  `more`: other weights for the second."""
        ports = {PORT: weights, PORT + 1: more or weights}
        wanted = {
            Port(vip, protocol, port): Share(weigh(each), sticky, gone)
            for vip in VIPS
            for protocol in ("TCP", "UDP", "SCTP")
            for port, each in ports.items()
        }
        tables = shares.Tables()
        contents, self.sizes = tables.list_elements(wanted), tables.sizes
        self.write(contents)

    def count(self, name):
        return sum(len(self.table.read(name + family.name)) for family in FAMILIES)


class Connection:
    def __init__(self, client, server, node):
        self.client, self.server, self.node = client, server, node
        self.port = client.getsockname()[1]

    def ask(self):
        """Send a byte.  Return the node that gets it, or "reset"."""
        self.client.send(b"?")
        if wait_for_one([self.client, self.server]) is self.client:
            return "reset"
        assert self.server.recv(9)
        return self.node

    def abort(self, end):
        end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        end.close()


class Cluster:
    def __init__(self, stations, stack):
        self.client = stations[0]
        self.client_mac = bytes.fromhex(self.client.mac().replace(":", ""))
        self.nodes = {station.name: Node(station) for station in stations[1:]}
        self.stack = stack
        self._listeners, self._receivers = {}, {}
        netns.nft(self.client.lan.bridge, _CAP)
        for node in self.nodes.values():
            node.table = stack.enter_context(closing(node.inside(Table)))
            node.station.run(
                "sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.rp_filter=0"
            )
            for vip in VIPS:
                node.station.ip("address", "add", vip, "dev", "lo", *["nodad"] * (":" in vip))
                for port in (PORT, PORT + 1):
                    self._bind(node, vip, port, socket.SOCK_STREAM, self._listeners).listen(200)
                self._bind(node, vip, PORT, socket.SOCK_DGRAM, self._receivers)

    def _bind(self, node, vip, port, kind, socks):
        sock = self.stack.enter_context(open_socket(node.station, vip, kind))
        sock.bind((vip, port))
        socks[sock] = node.name
        return sock

    def __getitem__(self, name):
        return self.nodes[name]

    def start(self):
        """Give each node new rules, and let the client send all packets to the node `a`."""
        vips = {name + family.name: {} for family in FAMILIES for name in ("vips", "pinged")}
        vips["vips4"][probes.TARGET] = b""
        for family, address in map(pack, VIPS + IDLE_VIPS):
            vips["vips" + family.name][address] = b""
        for node in self.nodes.values():
            node.table.delete()
            node.sizes = ()
            node.write(vips, lease=3600)
            node.know(self.nodes.values())
        self.move("a")

    def move(self, name):
        """Move the VIPs, or let a router choose another next hop."""
        lines = (
            f"neighbour replace {vip} lladdr {self[name].mac.hex(':')} dev eth0\n" for vip in VIPS + IDLE_VIPS
        )
        self.client.run("sh", "-c", f"echo '{''.join(lines)}' | ip -batch -")

    def connect(self, count=1, vips=VIPS, port=PORT, source=0):
        """Open so many connections to each VIP."""
        return [self._connect(vip, port, source) for vip in vips for _ in range(count)]

    def _connect(self, vip, port, source):
        client = self.stack.enter_context(open_socket(self.client, vip))
        client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        client.bind(("", source))
        client.connect((vip, port))
        listener = wait_for_one(self._listeners)
        return Connection(client, self.stack.enter_context(listener.accept()[0]), self._listeners[listener])

    def stream(self, vip):
        """Return a function that sends a datagram from one port, and returns the node that gets it."""
        sock = self.stack.enter_context(open_socket(self.client, vip, socket.SOCK_DGRAM))

        def send(size=10):
            sock.sendto(bytes(size), (vip, PORT))
            return self.receive(size)

        return send

    def receive(self, size):
        """Return the node that gets the next datagram."""
        receiver = wait_for_one(self._receivers)
        assert len(receiver.recv(65535)) == size
        return self._receivers[receiver]

    @contextmanager
    def silence(self, name):
        """Let the switch lose the frames for a node."""
        rule = f'oifname "{name}-eth0" drop'
        netns.nft(
            self.client.lan.bridge,
            f"table bridge cut {{ chain every {{ type filter hook forward priority 0; {rule}; }}; }}",
        )
        try:
            yield
        finally:
            netns.nft(self.client.lan.bridge, "delete table bridge cut")

    @contextmanager
    def watch(self):
        """Yield a `Wire` with the frames that the nodes get from now on."""
        with ExitStack() as stack:
            socks = {
                stack.enter_context(node.station.packet_socket()): name for name, node in self.nodes.items()
            }
            yield Wire(self, stack.enter_context(self.client.packet_socket()), socks)


class Wire:
    def __init__(self, cluster, client, socks):
        self._cluster, self._client, self._socks = cluster, client, socks
        self._names = {
            cluster.client_mac: "client",
            **{node.mac: name for name, node in cluster.nodes.items()},
        }
        self._hops = []

    def send(self, packet, to="a", source=None):
        """Send a packet of scapy from the client.  `to`: a node, or a MAC address."""
        mac = self._cluster[to].mac if isinstance(to, str) else to
        kind = b"\x08\0" if packet.version == 4 else b"\x86\xdd"
        self._client.send(mac + (source or self._cluster.client_mac) + kind + bytes(packet))

    def receive(self, is_wanted):
        """Return the next packet for the client that this function accepts."""
        while True:
            frame, (*_, kind, _, _) = wait_for_one([self._client]).recvfrom(2000)
            if kind == socket.PACKET_HOST and is_wanted(frame[14:]):
                return frame[14:]

    def hops(self, packet):
        """Return sender, receiver and TTL of each frame with this packet that a node has sent until now."""
        for sock in self._socks:
            sock.setblocking(False)
            with suppress(BlockingIOError):
                while True:
                    frame, (*_, kind, _, _) = sock.recvfrom(65535)
                    if kind == socket.PACKET_OUTGOING:
                        self._hops.append(frame)
        ttl = 22 if packet.version == 4 else 21
        sent = [frame for frame in self._hops if frame.endswith(bytes(packet.payload))]
        return [(self._names[frame[6:12]], self._names.get(frame[:6]), frame[ttl]) for frame in sent]


@contextmanager
def running_cluster():
    with lan(("client", *NODES)) as stations, ExitStack() as stack:
        yield Cluster(stations, stack)
