"""Captures the frames of the test flows for the chaos test (the nemesis), like tcpdump on the lab's switch.

Frames are captured where they enter the switch, so before an injected fault drops them.  A test flow is TCP
or UDP between a VIP and one of the client's `PORTS`.
"""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from typing import Final

from lab.errors import LabError
from lab.host import netns
from lab.host.realtime import Arrivals
from lab.nemesis.clients import NUMBER_SIZE, PORTS
from lab.nemesis.history import Frame

BUFFER: Final = 256 << 20
"""Bytes of the socket's receive buffer, which holds the frames while a busy machine delays the reader."""
INTERVAL: Final = 0.1
"""Seconds between two reads."""
_SOL_PACKET, _PACKET_STATISTICS, _PACKET_IGNORE_OUTGOING = 263, 6, 23  # packet(7)
_ETH_P_ALL: Final = 3
_TCP_FLAGS: Final = (("S", 2), ("F", 1), ("R", 4))
_TCP_HEADER, _NO_OPERATION, _SACK_OPTION = 20, 1, 5
_SACK: Final = struct.Struct("!BBII")
"""The kind and the length of a TCP option, and the edges of the first block if it is a SACK."""
_SHORTEST: Final = 42
"""Bytes of the Ethernet, IPv4 and UDP headers."""


class Decoder:
    """Turns captured Ethernet frames into `Frame` records."""

    def __init__(self, vips: Iterable[str], macs: Mapping[str, str]) -> None:
        """Take the VIPs, and the MAC address of each host by its name."""
        self._vips = {ip_address(vip).packed for vip in vips}
        self._hosts = {bytes.fromhex(mac.replace(":", "")): name for name, mac in macs.items()}

    def decode(self, data: bytes, at: float) -> Frame | None:
        """Return the record of a frame, or None if it belongs to no test flow."""
        if len(data) < _SHORTEST:
            return None
        if data[12:14] == b"\x08\x00":
            size, ttl, protocol = int.from_bytes(data[16:18]), data[22], data[23]
            source, target, start = data[26:30], data[30:34], 34
        elif data[12:14] == b"\x86\xdd":
            size, ttl, protocol = int.from_bytes(data[18:20]) + 40, data[21], data[20]
            source, target, start = data[22:38], data[38:54], 54
        else:
            return None
        to_vip = target in self._vips
        if not (to_vip or source in self._vips) or protocol not in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
            return None
        port = int.from_bytes(data[start : start + 2] if to_vip else data[start + 2 : start + 4])
        if port not in PORTS:
            return None
        receiver, sender = (self._hosts.get(mac, mac.hex(":")) for mac in (data[:6], data[6:12]))
        frame = Frame(at, port, sender, receiver, to_vip, ttl, size)
        if protocol == socket.IPPROTO_UDP:
            digits = data[start + 8 : start + 8 + NUMBER_SIZE]
            return frame._replace(number=int(digits)) if digits.isdigit() else frame
        number, acknowledged, offset, bits = struct.unpack_from("!IIBB", data, start + 4)
        flags = "".join(letter for letter, bit in _TCP_FLAGS if bits & bit)
        has_data = size + 14 > start + (offset >> 4) * 4
        duplicate = _find_duplicate(data[start + _TCP_HEADER : start + (offset >> 4) * 4], acknowledged)
        return frame._replace(
            flags=flags + "D" * has_data, number=number, acknowledged=acknowledged, duplicate=duplicate
        )


def _find_duplicate(options: bytes, acknowledged: int) -> int:
    """Return the start of the first SACK block if that is acknowledged already, as a D-SACK is; else 0."""
    while len(options) >= _SACK.size:
        kind, length, first, end = _SACK.unpack_from(options)
        if kind == _SACK_OPTION:
            return int(first) if (acknowledged - end) % (1 << 32) < 1 << 31 else 0
        options = options[1 if kind == _NO_OPERATION else max(length, 1) :]
    return 0


@contextmanager
def record_frames(switch: str, decoder: Decoder, frames: list[Frame]) -> Iterator[None]:
    """Capture in the switch's network namespace while the block runs, and append to `frames`.

    Raises LabError if the kernel has dropped frames.
    """
    arrivals, ends = Arrivals(), threading.Event()

    def read() -> None:
        is_last = False
        while not is_last:
            is_last = ends.wait(INTERVAL)
            arrivals.calibrate()
            with suppress(BlockingIOError):
                while True:
                    data, at, origin = arrivals.receive(sock)
                    if origin[0] != "lan" and (frame := decoder.decode(data, at)):
                        frames.append(frame)

    with netns.open_socket(switch, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL)) as sock:
        sock.setblocking(False)
        netns.set_receive_buffer(sock, BUFFER)
        sock.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
        arrivals.enable_timestamps(sock)
        reader = threading.Thread(target=read, name="tap")
        reader.start()
        try:
            yield
        finally:
            ends.set()
            reader.join()
        _, dropped = struct.unpack("II", sock.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8))
    if dropped:
        raise LabError(f"the tap has missed {dropped} frames, so the history is incomplete")
