"""Captures the ARP and NDP frames that hosts send into their switch ports, and finds the busiest second."""

from __future__ import annotations

import socket
import struct
import threading
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Final, NamedTuple

from lab.errors import LabError
from lab.frames import ETH_ARP, ETH_IPV6, mac_text
from lab.host import netns
from lab.host.realtime import Arrivals

BUFFER: Final = 64 << 20
"""Bytes of the socket's receive buffer, which holds the frames while a busy machine delays the reader."""
READ_INTERVAL: Final = 0.02
_SOL_PACKET, _PACKET_STATISTICS, _PACKET_IGNORE_OUTGOING = 263, 6, 23  # packet(7)
_ETH_P_ALL: Final = 3
_ARP_REQUEST, _SOLICITATION, _ADVERTISEMENT = 1, 135, 136
_ARP_SIZE, _NDP_SIZE = 42, 78


class Frame(NamedTuple):
    """An ARP or NDP frame at the port where it enters the switch."""

    at: float
    port: str
    is_request: bool
    sender: str
    """The address of the host that asks, or the address that a reply resolves."""
    sender_mac: str
    target: str
    """The address that a request asks for, or the receiver of a reply."""
    is_flooded: bool

    def __str__(self) -> str:
        question = f"who has {self.target}, tell {self.sender}"
        answer = f"{self.sender} is at {self.sender_mac}, to {self.target}"
        delivery = "flooded" if self.is_flooded else "unicast"
        return f"{self.at:.3f} {self.port} {delivery}: {question if self.is_request else answer}"


def decode(data: bytes, at: float, port: str) -> Frame | None:
    """Return the record of an Ethernet frame; None unless it is ARP (RFC 826) or NDP (RFC 4861)."""
    ethertype = int.from_bytes(data[12:14])
    is_icmpv6 = ethertype == ETH_IPV6 and len(data) >= _NDP_SIZE and data[20] == socket.IPPROTO_ICMPV6
    if ethertype == ETH_ARP and len(data) >= _ARP_SIZE:
        is_request, mac, sender, target = data[21] == _ARP_REQUEST, data[22:28], data[28:32], data[38:42]
    elif is_icmpv6 and data[54] == _SOLICITATION:
        is_request, mac, sender, target = True, data[6:12], data[22:38], data[62:78]
    elif is_icmpv6 and data[54] == _ADVERTISEMENT:
        is_request, mac, sender, target = False, data[80:86] or data[6:12], data[62:78], data[38:54]
    else:
        return None
    sender_ip, target_ip = str(ip_address(sender)), str(ip_address(target))
    return Frame(at, port, is_request, sender_ip, mac_text(mac), target_ip, is_flooded=bool(data[0] & 1))


@contextmanager
def capture(switch: str, on_frame: Callable[[Frame], None]) -> Iterator[None]:
    """Call `on_frame` in a thread for each frame that enters a switch, also if a fault then drops it.

    `switch` is a network namespace.  Raises LabError at the end if the capture has missed frames.
    """
    arrivals, ends = Arrivals(), threading.Event()

    def read() -> None:
        is_last = False
        while True:
            try:
                data, at, (port, *_) = arrivals.receive(sock)
            except BlockingIOError:
                if is_last:
                    return
                is_last = ends.wait(READ_INTERVAL)
                continue
            if port != "lan" and (frame := decode(data, at, port)):  # the bridge gets copies of broadcasts
                on_frame(frame)

    with netns.open_socket(switch, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL)) as sock:
        sock.setblocking(False)
        sock.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
        netns.set_receive_buffer(sock, BUFFER)
        arrivals.enable_timestamps(sock)
        reader = threading.Thread(target=read, name="capture")
        reader.start()
        try:
            yield
        finally:
            ends.set()
            reader.join()
        _, dropped = struct.unpack("II", sock.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8))
    if dropped:
        raise LabError(f"the capture has missed {dropped} frames")


def find_busiest_second(frames: Sequence[Frame]) -> list[Frame]:
    """Return the most frames that one port has received within any second."""
    busiest: list[Frame] = []
    for port in sorted({frame.port for frame in frames}):
        of_port = sorted(frame for frame in frames if frame.port == port)
        for start, first in enumerate(of_port):
            end = bisect_left(of_port, first.at + 1, key=lambda frame: frame.at)
            if end - start > len(busiest):
                busiest = of_port[start:end]
    return busiest
