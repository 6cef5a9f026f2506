"""Captures the frames of a failover for `crier demo`, and picks the few that explain it.

These are the failed node's last reply, the pings and the gossip with which the speakers detect the failure,
the gratuitous ARP of the node that takes over, and its first reply.

The kernel buffers the frames until the cluster has recovered, so the capture takes no CPU from the failover.
scapy decodes them.  It is imported late, because that takes a second.
"""

from __future__ import annotations

import importlib
import math
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal, TypeAlias

import trio

from crier_cli.wire import describe_frame, dissect_ethernet
from lab.cluster import Cluster
from lab.demo import capture
from lab.frames import ARP_SOURCE_MAC
from lab.host import netns
from lab.node.kubelet import SECRET_FILE
from memberlist.cli.decode import decode_packet
from memberlist.wire.keyring import Keyring
from memberlist.wire.packet import Wire
from speaker.dataplane.ownership import messages

GOSSIP_PORT: Final = 7946
LEAD: Final = 0.1
"""Seconds that are captured before a fault, and saved after the failover."""
MAX_SHOWN: Final = 6
GOSSIP: Final = {
    "indirectPing": "ping it for me",
    "SilentSpeaker": "its speaker is silent; check its node",
    "AwayNodeUnreachable": "its addresses get no answer",
    "OwnershipQuery": "please take the address",
    "Records": "who owns which address",
}
"""The descriptions of the gossip messages of memberlist and of the speakers."""
Kind: TypeAlias = Literal["answer", "check", "gossip", "gratuitous"]
CLAIMS: Final[Mapping[str, Kind]] = {"reply": "answer", "announcement": "gratuitous"}
"""The kinds of ARP and NDP frames that are shown."""


@dataclass(frozen=True, slots=True)
class Frame:
    """A decoded frame between two hosts.  A `check` is a ping, and an `answer` is any kind of reply."""

    at: float
    """Seconds since the epoch."""
    source: str
    target: str
    kind: Kind
    text: str


def pick(frames: Sequence[Frame], failed_node: str) -> list[Frame]:
    """Return the frames from the last reply of the failed node to the first reply of its successor.

    In between, only the first frame of each sort counts.  The list is empty if no address has moved.
    """
    takeover = next((f for f in frames if f.kind == "gratuitous" and f.source != failed_node), None)
    if takeover is None:
        return []
    replies = [f for f in frames if f.kind == "answer"]
    last = [f for f in replies if f.source == failed_node and f.at < takeover.at][-1:]
    if not last:
        return []
    between: dict[str, Frame] = {}
    for frame in frames:
        matters = frame.kind == "gossip" or (frame.kind == "check" and frame.target == failed_node)
        if matters and last[0].at < frame.at < takeover.at:
            between.setdefault(frame.text, frame)
    first = [
        f for f in replies if (f.source, f.target) == (takeover.source, "client") and f.at > takeover.at
    ][:1]
    steps = sorted(between.values(), key=lambda frame: frame.kind != "gossip")[: MAX_SHOWN - 3]
    return [*last, *sorted(steps, key=lambda frame: frame.at), takeover, *first]


def describe(packet: Any, names: Mapping[str, str], gossip: Wire, port: int) -> Frame | None:
    """Decode one of scapy's packets.  `names`: hosts by MAC address.  Return None for other traffic."""
    target = names.get(packet.dst, "all")
    frame = partial(Frame, float(packet.time), names.get(packet.src, packet.src), target)
    inner = packet.payload
    if (neighbor := dissect_ethernet(float(packet.time), bytes(packet))) is not None:
        kind = CLAIMS.get(neighbor.kind)
        return frame(kind, describe_frame(neighbor, {})) if kind else None
    if (icmp := packet.getlayer("ICMP")) is not None and icmp.type in (0, 8):
        return (
            frame("check", "ICMP echo request, no answer")
            if icmp.type
            else frame("answer", "ICMP echo reply")
        )
    if (udp := inner.payload).name != "UDP":  # not `getlayer`: ICMP messages quote datagrams
        return None
    if port not in (udp.sport, udp.dport):
        return frame("answer", f"UDP answer from {inner.src}") if target == "client" else None
    return frame(*_describe_gossip(bytes(udp.payload), gossip))


def _describe_gossip(datagram: bytes, gossip: Wire) -> tuple[Kind, str]:
    types = [
        type(messages.decode(bytes.fromhex(each["payload"]))).__name__ if "payload" in each else each["type"]
        for each in decode_packet(datagram, gossip).get("messages", ())
    ]
    if other_messages := [name for name in types if name not in ("ping", "ackResp")]:
        return "gossip", f"gossip: {GOSSIP.get(other_messages[0], other_messages[0])}"
    return ("check", "gossip: ping, no answer") if "ping" in types else ("answer", "gossip: ack")


class Tap:
    """Listens at the ports of the switch while a node fails, and saves the frames in a pcap file."""

    def __init__(self, cluster: Cluster, file: Path) -> None:
        self._cluster = cluster
        self._file = file
        self._sockets: list[socket.socket] = []
        self.shown: Sequence[Frame] = ()
        """The frames that explain the failover in the file."""

    async def prepare(self) -> None:
        """Import scapy now, so that its import takes no CPU from a later event."""
        await trio.to_thread.run_sync(importlib.import_module, "scapy.layers.inet6")

    async def start(self, failed_node: str) -> None:
        """Begin to capture, before a node fails."""
        await trio.to_thread.run_sync(
            netns.inside, self._cluster.lan.switch, partial(self._listen, failed_node)
        )
        await trio.sleep(LEAD)

    def _listen(self, failed_node: str) -> None:
        lan = self._cluster.lan
        self._sockets = [
            capture.start(host.name, capture.build_filter(host.mac, lan.nodes[failed_node].mac))
            for host in (lan.client, *lan.nodes.values())
            if host.name != failed_node and lan.is_on(host.name)
        ]

    async def stop(self, failed_node: str) -> None:
        """End the capture.  Keep it if an address has moved."""
        await trio.to_thread.run_sync(self._save, failed_node)

    def _save(self, failed_node: str) -> None:
        from scapy.layers.l2 import Ether
        from scapy.utils import wrpcap

        cluster = self._cluster
        names = {host.mac: host.name for host in (cluster.lan.client, *cluster.lan.nodes.values())}
        names[ARP_SOURCE_MAC] = "client"
        secret = (cluster.kubelet.secret_directory(failed_node) / SECRET_FILE).read_bytes()
        gossip, port = Wire(Keyring.metallb(secret)), cluster.settings.gossip_port or GOSSIP_PORT
        packets, frames, end = [], [], math.inf
        for at, data in sorted(frame for sock in self._sockets for frame in capture.finish(sock)):
            if at > end:
                break
            packets.append(packet := Ether(data))
            packet.time = at
            if (frame := describe(packet, names, gossip, port)) is not None:
                frames.append(frame)
                end = (
                    min(end, at + LEAD) if frame.kind == "gratuitous" and frame.source != failed_node else end
                )
        if shown := pick(frames, failed_node):
            self.shown = shown
            wrpcap(str(self._file), packets)
