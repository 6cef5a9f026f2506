"""Three programs that are attached nowhere.  The kernel runs them on request; this is their switch."""

from __future__ import annotations

import struct
from contextlib import ExitStack, closing, contextmanager
from typing import NamedTuple

from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6
from scapy.layers.l2 import Ether

from speaker.features.persistence.kernel.keys import index_key
from speaker.features.persistence.kernel.layout import Link
from speaker.ipc.messages import LanLink
from tests.speaker.features.persistence.packets import PORTS, ip_from, ip_to
from tests.speaker.features.persistence.programs import NODES, PORT, SMALL, LoadedProgram

GO_ON, SKIP_PLUGIN, DROP, REDIRECT = -1, 0, 2, 7
CLIENT_MAC = b"\x02client"[:6]
MACS = {name: b"\x02node" + name.encode() for name in NODES}
NAMES = {mac: name for name, mac in MACS.items()} | {CLIENT_MAC: "client"}
NO_INTERFACE = 0x7FFF_0000
"""The program sends to this interface, so that no frame can leave a test."""
MAX_FRAMES = 1000
_LOOPBACK = 1


class Trace(NamedTuple):
    """Where a packet has gone."""

    ends_at: str
    """The node whose kernel has got it, "client", "dropped", or "lost" for a MAC address that no host has."""
    hops: list[tuple[str, int]]
    """The receiver and the TTL of each frame that a program has sent."""
    frame: bytes


def make_frame(packet, receiver, sender=CLIENT_MAC):
    data = bytes(packet)
    return receiver + sender + (b"\x86\xdd" if data[0] >> 4 == 6 else b"\x08\0") + data


def read_ttl(frame):
    return frame[21 if frame[12:14] == b"\x86\xdd" else 22]


def route_back(frame):
    routed = Ether(frame[6:12] + frame[:6] + frame[12:])
    if IP in routed:
        routed[IP].ttl -= 1
        del routed[IP].chksum
    else:
        routed[IPv6].hlim -= 1
    return bytes(routed)


class OfflineNode(LoadedProgram):
    def __init__(self, name, sizes=SMALL):
        super().__init__(name, LanLink(NO_INTERFACE, "eth0", MACS[name]), sizes)

    def start(self, others):
        super().start(others)
        self.program.write({"links": {index_key(_LOOPBACK): Link(NO_INTERFACE, self.mac).pack()}})

    def receive(self, frame):
        return self.program.copies[0].ingress.run(frame)

    def transmit(self, packet, *, is_routed=True, source=None):
        """Let a packet leave the node.  Return the verdict."""
        context = struct.pack("=36xI", _LOOPBACK if is_routed else 0)  # `ingress_ifindex`
        frame = make_frame(packet, CLIENT_MAC, source or self.mac)
        outcome = self.program.copies[0].egress.run(frame, context=context)
        assert outcome.frame == frame
        return outcome.verdict


@contextmanager
def open_offline_nodes():
    with ExitStack() as stack:
        yield [stack.enter_context(closing(OfflineNode(name))) for name in NODES]


class OfflineLan:
    def __init__(self, nodes):
        self.nodes = {node.name: node for node in nodes}

    def __getitem__(self, name):
        return self.nodes[name]

    def reset(self):
        for node in self.nodes.values():
            node.reset(self.nodes.values())

    def send(self, packet, ip_to="a", sender="client", silent="", booting=""):
        return self.deliver(make_frame(packet, MACS[ip_to], MACS.get(sender, CLIENT_MAC)), silent, booting)

    def deliver(self, frame, silent="", booting=""):
        """`booting`: a node without the program, whose kernel routes each packet back to its sender."""
        hops = []
        while (name := NAMES.get(frame[:6], "lost")) in self.nodes and name not in tuple(silent):
            if name == booting:
                frame = route_back(frame)
                continue
            verdict, frame, _ = self[name].receive(frame)
            if verdict != REDIRECT:
                return Trace({GO_ON: name, DROP: "dropped"}[verdict], hops, frame)
            hops.append((NAMES.get(frame[:6], "lost"), read_ttl(frame)))
            assert len(hops) < MAX_FRAMES, "a frame circles"
        return Trace("client" if name == "client" else "lost", hops, frame)

    def connect(self, vip, node="a", *, sees_server=True, port=None):
        """Return a connection whose handshake has come to a node."""
        made = OfflineConnection(self, vip, port or next(PORTS))
        made.node = made.send("S", node, offset=-1).ends_at
        if sees_server:
            made.reply("SA")
        assert made.send("A", node).ends_at == made.node
        return made


class OfflineConnection:
    NEXT_BYTE = 1_000_000_000

    def __init__(self, lan, vip, port):
        self.lan, self.vip, self.port, self.node = lan, vip, port, None

    def segment(self, flags="A", offset=0):
        return TCP(sport=self.port, dport=PORT, flags=flags, seq=self.NEXT_BYTE + offset, ack=7)

    def send(self, flags="A", node="a", *, offset=0, data=b"", silent=""):
        return self.lan.send(ip_to(self.vip) / self.segment(flags, offset) / data, node, silent=silent)

    def reply(self, flags="A", sequence=6):
        segment = TCP(sport=PORT, dport=self.port, flags=flags, seq=sequence, ack=self.NEXT_BYTE)
        assert self.lan[self.node].transmit(ip_from(self.vip) / segment) == GO_ON
