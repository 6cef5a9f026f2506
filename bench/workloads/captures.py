"""Writes the capture of a busy LAN, whose hosts grow with the frames."""

from __future__ import annotations

import random
import socket
import struct
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

FRAMES_PER_HOST: Final = 100
_BROADCAST: Final = b"\xff" * 6
_ALL_NODES: Final = socket.inet_pton(socket.AF_INET6, "ff02::1")


class Host(NamedTuple):
    mac: bytes
    ipv4: bytes
    ipv6: bytes

    @classmethod
    def numbered(cls, number: int) -> Host:
        ending = (number + 1).to_bytes(3)
        return cls(b"\x02\0\0" + ending, b"\x0a" + ending, b"\xfd" + bytes(12) + ending)


def write_capture(path: Path, frames: Iterable[bytes]) -> None:
    """Write Ethernet frames in the format pcap, a hundred in each second."""
    with path.open("wb") as file:
        file.write(struct.pack("<IHH4I", 0xA1B2C3D4, 2, 4, 0, 0, 65535, 1))
        for number, frame in enumerate(frames):
            seconds, hundredths = divmod(number, 100)
            file.write(struct.pack("<4I", 1_800_000_000 + seconds, 10_000 * hundredths, *[len(frame)] * 2))
            file.write(frame)


def make_ipv4(source: Host, to: Host, protocol: int, payload: bytes) -> bytes:
    header = struct.pack("!BxH4xBB2x", 0x45, 20 + len(payload), 64, protocol) + source.ipv4 + to.ipv4
    return to.mac + source.mac + b"\x08\x00" + header + payload


def _make_arp(operation: int, source: Host, target: Host, to: bytes) -> bytes:
    message = struct.pack("!HHBBH", 1, 0x0800, 6, 4, operation) + source.mac + source.ipv4
    message += (target.mac if operation == 2 else bytes(6)) + target.ipv4
    return to + source.mac + b"\x08\x06" + message + bytes(18)


def _make_ndp(kind: int, flags: int, source: Host, target: bytes, to: bytes) -> bytes:
    message = struct.pack("!B3xB3x", kind, flags) + target + bytes((kind - 134, 1)) + source.mac
    header = struct.pack("!B3xHBB", 0x60, len(message), socket.IPPROTO_ICMPV6, 255) + source.ipv6 + to
    return b"\x33\x33\0\0\0\x01" + source.mac + b"\x86\xdd" + header + message


def list_lan_frames(count: int) -> Iterator[bytes]:
    """Yield ARP and NDP requests with their replies, some without, moves of addresses, and other traffic."""
    rng = random.Random(count)
    hosts = [*map(Host.numbered, range(max(2, count // FRAMES_PER_HOST)))]
    while count > 0:
        (client, at), kind = (rng.choice(hosts), rng.randrange(len(hosts))), rng.random()
        server = hosts[at]
        if kind < 0.6:
            frames = [_make_arp(1, client, server, _BROADCAST), _make_arp(2, server, client, client.mac)]
        elif kind < 0.85:
            group = socket.inet_pton(socket.AF_INET6, "ff02::1:ff00:0")[:13] + server.ipv6[13:]
            frames = [_make_ndp(135, 0, client, server.ipv6, group)]
            frames.append(_make_ndp(136, 0x60, server, server.ipv6, client.ipv6))
        elif kind < 0.86:
            server = hosts[at] = server._replace(mac=client.mac)
            frames = [_make_arp(1, server, server, _BROADCAST)]
            frames.append(_make_ndp(136, 0x20, server, server.ipv6, _ALL_NODES))
        else:
            frames = [make_ipv4(client, server, socket.IPPROTO_TCP, rng.randbytes(rng.randrange(20, 1400)))]
        frames = frames[: 1 if rng.random() < 0.02 else count]
        if at % 4 == 3:
            frames = [frame[:12] + b"\x81\x00\x00\x07" + frame[12:] for frame in frames]
        count -= len(frames)
        yield from frames
