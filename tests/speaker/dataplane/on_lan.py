"""Starts real data planes on a LAN, and asks for their VIPs as a client does."""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from scapy.layers.inet6 import ICMPv6ND_NA
from scapy.layers.l2 import ARP, Ether
from scapy.packet import Packet

from speaker.ipc.messages import Members
from tests.speaker.lan import Station, lan
from tests.speaker.running import DataPlane, dataplane
from tests.tools.waiting import PATIENCE, wait_until

V4, V6 = "10.77.0.100", "fd77::100"
BROADCAST = "ff:ff:ff:ff:ff:ff"


def vips(*candidates: str, **more: object) -> tuple[dict[str, object], ...]:
    return tuple({"address": address, "candidates": candidates, **more} for address in (V4, V6))


def arping(client: Station, address: str = V4) -> set[str]:
    """Return the MAC addresses that reply to one ARP request within a second."""
    out = client.run("arping", "-c", "1", "-w", "1", "-I", "eth0", address, check=False)
    return {line.split()[3] for line in out.splitlines() if " bytes from " in line}


def ndisc6(client: Station, address: str = V6) -> str:
    """Return the MAC address that replies to a solicitation within a second, or an empty string."""
    out = client.run("ndisc6", "-q", "-r", "1", "-w", "1000", address, "eth0", check=False)
    return out.strip().lower()


def wait_for_arp(client: Station, address: str = V4, *, answers: int = 1) -> set[str]:
    """Send ARP requests until this many MAC addresses have replied, and return them."""
    found: set[str] = set()

    def enough() -> bool:
        found.update(arping(client, address))
        return len(found) >= answers

    wait_until(enough)
    return found


def wait_for_ndp(client: Station, address: str = V6) -> str:
    return str(wait_until(lambda: ndisc6(client, address)))


def frames(sock: socket.socket, seconds: float = PATIENCE) -> Iterator[Packet]:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            yield Ether(sock.recv(2048))
        except TimeoutError:
            continue


def arrived(sock: socket.socket) -> Iterator[Packet]:
    """Yield the frames that have arrived."""
    sock.setblocking(False)
    with suppress(BlockingIOError):
        while True:
            yield Ether(sock.recv(2048))


def wait_for_gratuitous(sock: socket.socket, mac: str, seconds: float = PATIENCE) -> set[str]:
    """Wait for announcements of both VIPs from `mac`.  Return the VIPs that were announced."""
    found: set[str] = set()
    for frame in frames(sock, seconds):
        if frame.src != mac:
            continue
        if ARP in frame and frame[ARP].psrc == frame[ARP].pdst == V4 and frame.dst == BROADCAST:
            found.add(f"arp {frame[ARP].op}")
        if ICMPv6ND_NA in frame and frame[ICMPv6ND_NA].tgt == V6 and frame.dst == "33:33:00:00:00:01":
            found.add("na")
        if len(found) == 3:
            break
    return found


ALL_GRATUITOUS = {"arp 1", "arp 2", "na"}


@contextmanager
def three_nodes(
    tmp_path: Path, *, stand_in_time: int, leaving: tuple[str, ...] = ()
) -> Iterator[tuple[Station, dict[str, DataPlane]]]:
    environ = {"CRIER_STAND_IN_TIME": str(stand_in_time), "CRIER_SELF_CHECK_INTERVAL": "1"}
    with lan(["client", "a", "b", "c"]) as (client, *nodes):
        seeds = tuple(node.ipv4 for node in nodes)
        with (
            dataplane(nodes[0], tmp_path / "a", gossip=True, environ=environ) as a,
            dataplane(nodes[1], tmp_path / "b", gossip=True, environ=environ) as b,
            dataplane(nodes[2], tmp_path / "c", gossip=True, environ=environ) as c,
        ):
            running = {"a": a, "b": b, "c": c}
            for each in running.values():
                # With a pod elsewhere, the VIPs would leave a few seconds after a crash of a's speaker.
                each.set_vips(*vips("a", "b", "c", only_pod_node="a"), seeds=seeds, leaving=leaving)
            for each in running.values():
                wait_until(partial(has_members, each, {"a", "b", "c"}))  # all nodes know each other
            a.until_responding(V4, V6)
            wait_until(lambda: not b.vip(V4)["answering"] and not c.vip(V4)["answering"])
            yield client, running


def reachable_members(running: DataPlane) -> set[str]:
    newest = running.reports(Members)[-1:]
    return {member["name"] for report in newest for member in report["members"] if member["reachable"]}


def has_members(running: DataPlane, names: set[str]) -> bool:
    return reachable_members(running) == names


class Prober:
    """Asks for the VIP every few milliseconds with a new sender address, and records the replies."""

    def __init__(self, client: Station) -> None:
        self.sock = client.packet_socket()
        self.sock.settimeout(0.005)
        self._mac = client.mac()
        self._mine = bytes.fromhex(self._mac.replace(":", ""))
        self.requests: list[bytes] = []
        self.replies: list[tuple[bytes, str]] = []

    def probe_until(self, done: Callable[[], bool]) -> None:
        end = time.monotonic() + PATIENCE
        while not done():
            assert time.monotonic() < end, f"last answer from {self.replies[-1:]}"
            asker = bytes((10, 78, *divmod(len(self.requests), 256)))
            self.requests.append(asker)
            question = ARP(op=1, hwsrc=self._mac, psrc=socket.inet_ntoa(asker), pdst=V4)
            self.sock.send(bytes(Ether(dst=BROADCAST, src=self._mac) / question))
            self.read()

    def read(self) -> bool:
        """Read the waiting replies; return whether the newest request was answered."""
        with suppress(TimeoutError):
            while True:
                frame = self.sock.recv(2048)
                about = (frame[12:14], frame[:6], frame[28:32])
                if about == (b"\x08\x06", self._mine, socket.inet_aton(V4)):
                    self.replies.append((frame[38:42], frame[22:28].hex(":")))
        return bool(self.replies) and self.replies[-1][0] == self.requests[-1]

    def last_replies_from(self, mac: str, count: int = 20) -> bool:
        """Return whether the last `count` replies all came from `mac`."""
        return len(self.replies) >= count and {who for _, who in self.replies[-count:]} == {mac}
