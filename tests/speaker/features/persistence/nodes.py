"""A client and three nodes on a LAN, with the real program.  All accept two VIPs, as with kube-proxy."""

from __future__ import annotations

import select
import socket
import struct
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from crier.net.ebpf.hooks import has_tcx
from lab.host import netns
from speaker.features.persistence.kernel.attachments import Attachments
from speaker.installation import Installation
from speaker.ipc.messages import LanLink
from tests.speaker.features.persistence.programs import IDLE_VIPS, NODES, PORT, VIPS, LoadedProgram
from tests.speaker.lan import lan
from tests.tools.waiting import PATIENCE

INSTALLATION = Installation("crier-test", "node", Path("/nonexistent"), Path("/nonexistent"))
TRACKING = "table inet proxy { chain c { type filter hook prerouting priority 0; ct state new counter; }; }"
"""Rules that turn connection tracking on, as those of kube-proxy do."""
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


def serving_nodes(connections):
    return [each.serving_node() for each in connections]


def trace_search(wire, packet, to="a"):
    """Send a stray segment, wait until a kernel resets it, and return the frames between the nodes."""
    wire.send(packet, to)
    ports = PORT.to_bytes(2) + packet.sport.to_bytes(2)
    wire.receive(lambda answer: answer[-20:-16] == ports)
    return wire.hops(packet)


class Node(LoadedProgram):
    def __init__(self, station):
        self.station = station
        mac = bytes.fromhex(station.mac().replace(":", ""))
        super().__init__(
            station.name, LanLink(self.inside(lambda: socket.if_nametoindex("eth0")), "eth0", mac)
        )
        self.attachments = Attachments(INSTALLATION, self.program.copies, use_tcx=has_tcx())

    def inside(self, function):
        return netns.inside(self.station.namespace, function)

    def attach(self):
        self.inside(lambda: self.attachments.put_first(self.link.index))

    def detach(self):
        self.inside(lambda: self.attachments.detach(self.link.index))


class Connection:
    def __init__(self, client, server, node):
        self.client, self.server, self.node = client, server, node
        self.port = client.getsockname()[1]

    def serving_node(self):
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
        self.nodes = {station.name: stack.enter_context(closing(Node(station))) for station in stations[1:]}
        self.stack = stack
        self._listeners, self._receivers = {}, {}
        netns.nft(self.client.lan.bridge, _CAP)
        for node in self.nodes.values():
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
        """Let each node forget its flows, and let the client send all packets to the node `a`."""
        for node in self.nodes.values():
            node.reset(self.nodes.values())
            node.attach()
        self.move("a")

    def move(self, name):
        """Move the VIPs, or let a router choose another next hop."""
        lines = (
            f"neighbor replace {vip} lladdr {self[name].mac.hex(':')} dev eth0\n" for vip in VIPS + IDLE_VIPS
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

    def udp_flow(self, vip):
        """Return a function that sends a datagram from one port, and returns the node that gets it."""
        sock = self.stack.enter_context(open_socket(self.client, vip, socket.SOCK_DGRAM))

        def send(size=10):
            sock.sendto(bytes(size), (vip, PORT))
            return self.receive(size)

        return send

    def udp_socket(self, vip):
        sock = self.stack.enter_context(open_socket(self.client, vip, socket.SOCK_DGRAM))
        sock.connect((vip, PORT))
        return sock

    def has_datagram(self):
        return bool(select.select(list(self._receivers), [], [], 0)[0])

    def receive(self, size):
        """Return the node that gets the next datagram."""
        receiver = wait_for_one(self._receivers)
        assert len(receiver.recv(65535)) == size
        return self._receivers[receiver]

    @contextmanager
    def silence(self, names):
        """Let the switch lose the frames for some nodes."""
        rule = "; ".join(f'oifname "{name}-eth0" drop' for name in names)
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
            try:
                yield Wire(self, stack.enter_context(self.client.packet_socket()), socks)
            finally:
                for sock, name in socks.items():  # a forged source has misled the switch
                    sock.send(self.client_mac + self[name].mac + b"\x88\xb6" + bytes(46))


class Wire:
    def __init__(self, cluster, client, socks):
        self._cluster, self._client, self._socks = cluster, client, socks
        self._names = {
            cluster.client_mac: "client",
            **{node.mac: name for name, node in cluster.nodes.items()},
        }
        self._hops = []

    def send(self, packet, to="a", source=None, tag=b""):
        """Send a packet of scapy from the client.  `to`: a node, or a MAC address."""
        mac = self._cluster[to].mac if isinstance(to, str) else to
        kind = b"\x08\0" if packet.version == 4 else b"\x86\xdd"
        self._client.send(mac + (source or self._cluster.client_mac) + tag + kind + bytes(packet))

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
