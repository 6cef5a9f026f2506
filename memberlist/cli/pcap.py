"""Reads UDP datagrams and TCP segments from captures, as tcpdump and Wireshark save them.

The formats are pcap (draft-ietf-opsawg-pcap) and pcapng (draft-ietf-opsawg-pcapng), also with gzip.

    pcap:   magic, version, two unused words, snap length, link type    24 bytes
            for each packet: seconds, fraction, bytes captured, bytes sent, and the captured bytes
    pcapng: blocks: type, length, content, length again

The magic number shows the byte order, and if the fraction counts microseconds or nanoseconds.

The commands of two independent libraries share this file: `bgp_lite/cli/pcap.py` is a symbolic link to
`memberlist/cli/pcap.py`.
"""

from __future__ import annotations

import gzip
import io
import ipaddress
import socket
import struct
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import BinaryIO, Final, NamedTuple

MAX_CAPTURE: Final = 262_144
"""Limit for the size of one packet, in bytes.  tcpdump has the same limit."""
TCP: Final = 6
UDP: Final = 17

_ORDERS: Final = {
    b"\xd4\xc3\xb2\xa1": ("<", 1_000_000),
    b"\xa1\xb2\xc3\xd4": (">", 1_000_000),
    b"\x4d\x3c\xb2\xa1": ("<", 1_000_000_000),
    b"\xa1\xb2\x3c\x4d": (">", 1_000_000_000),
}
"""By pcap's magic number: the byte order, and the number of fractions in a second."""
_PCAPNG: Final = b"\x0a\x0d\x0d\x0a"
_GZIP: Final = b"\x1f\x8b"
_INTERFACE, _OLD_PACKET, _SIMPLE_PACKET, _PACKET = 1, 2, 3, 6
"""The types of pcapng blocks."""
_RESOLUTION: Final = 9
"""pcapng: the option of an interface with the unit of its times."""
_LATEST_TIME: Final = 2**34
"""Seconds since 1970.  pcapng has room for times that Python cannot print as a date."""

ETHERNET, SLL, SLL2 = 1, 113, 276
"""Link types.  SLL and SLL2 are the Linux cooked captures of `tcpdump -i any`."""
LINK_HEADERS: Final = {ETHERNET: (12, 14), SLL: (14, 16), SLL2: (0, 20)}
"""By link type: the offset of the EtherType, and the header's size without VLAN tags."""
_RAW: Final = (12, 14, 101, 228, 229)
"""The link types whose frames are bare IP packets."""
_LOOPBACK: Final = (0, 108)
"""Link types of the BSDs and Windows: four bytes before the IP packet."""
LINKS: Final = frozenset({ETHERNET, SLL, SLL2, *_RAW, *_LOOPBACK})
_VLAN_TAGS: Final = (b"\x81\x00", b"\x88\xa8", b"\x91\x00")
_IPV4, _IPV6 = b"\x08\x00", b"\x86\xdd"
_IPV6_OPTIONS: Final = (0, 43, 60)
"""IPv6 extension headers to skip: hop-by-hop options, routing, destination options."""
_IPV6_FRAGMENT: Final = 44
_LONGEST_PADDING: Final = 46
"""Bytes that may follow an IP packet, because Ethernet pads short frames."""


class PcapError(Exception):
    """The file cannot be read.  The text gives the reason."""


class Frame(NamedTuple):
    """A captured packet with its link header."""

    time: float
    """Seconds since 1970."""
    data: bytes
    link: int
    """The link type, which says what header the data begins with."""
    interface: int = 0
    """pcapng: the number of the interface in the file."""


@dataclass(frozen=True, slots=True)
class Datagram:
    """A captured UDP datagram or TCP segment."""

    time: float
    """Seconds since 1970."""
    source: str
    """Address and port.  A fragment has no port."""
    source_port: int
    destination: str
    destination_port: int
    payload: bytes
    problem: str = ""
    """Reason why the payload is missing or incomplete.  Empty if it is complete."""
    sequence: int = 0
    """TCP: the sequence number of the first byte."""


def is_capture(file: io.BufferedReader) -> bool:
    """Return whether a file begins like a capture."""
    head = file.peek(4)[:4]
    return head in _ORDERS or head == _PCAPNG or head[:2] == _GZIP


def read(file: BinaryIO, protocol: int = UDP) -> Iterator[Datagram]:
    """Yield all datagrams of a protocol in the file.  Raises PcapError if it is not a valid capture."""
    return extract_datagrams(read_frames(file), protocol)


def extract_datagrams(frames: Iterable[Frame], protocol: int = UDP) -> Iterator[Datagram]:
    """Yield the datagrams of a protocol in these frames.  Raises PcapError at an unknown link type."""
    for time, data, link, _ in frames:
        _check_link(link)
        if datagram := _datagram(time, data, link, protocol):
            yield datagram


def read_frames(file: BinaryIO) -> Iterator[Frame]:
    """Yield all frames in the file.  Raises PcapError if it is not a valid capture."""
    if isinstance(file, io.BufferedReader) and file.peek(2)[:2] == _GZIP:
        file = gzip.GzipFile(fileobj=file)  # type: ignore[assignment]
    try:
        yield from _frames(file)
    except (EOFError, zlib.error, gzip.BadGzipFile) as problem:
        raise PcapError(f"the compressed file is damaged: {problem}") from None


def find_datagram(packet: bytes, protocol: int) -> Datagram | None:
    """Return the datagram or segment in a packet with IP header, with or without a link header before it.

    Return None for bytes without these headers.
    """
    for link in (_RAW[0], ETHERNET, SLL, SLL2):
        ip = split_network_layer(packet, link)[1]
        version = ip[0] >> 4 if len(ip) >= 20 else 0
        length = int.from_bytes(ip[2:4], "big") if version == 4 else 40 + int.from_bytes(ip[4:6], "big")
        if version in (4, 6) and 0 <= len(ip) - length <= _LONGEST_PADDING:
            datagram = _datagram(0, packet, link, protocol)
            if datagram is not None and not datagram.problem:
                return datagram
    return None


def _frames(file: BinaryIO) -> Iterator[Frame]:
    magic = file.read(4)
    if magic == _PCAPNG:
        yield from _pcapng_frames(file)
        return
    head = file.read(20)
    if len(head) < 20 or magic not in _ORDERS:
        raise PcapError("this is no pcap file")
    order, fractions = _ORDERS[magic]
    (link,) = struct.unpack_from(order + "I", head, 16)
    link &= 0x03FF_FFFF  # the upper bits describe the frame check sequence
    _check_link(link)
    record = struct.Struct(order + "4I")
    while header := file.read(record.size):
        if len(header) < record.size:
            raise PcapError("the file ends within a packet")
        seconds, fraction, captured, _on_wire = record.unpack(header)
        yield Frame(seconds + fraction / fractions, _exactly(file, captured), link)


def _check_link(link: int) -> None:
    if link not in LINKS:
        raise PcapError(f"link type {link} is not read; Ethernet, raw IP and Linux cooked captures are")


def _exactly(file: BinaryIO, size: int) -> bytes:
    if size > MAX_CAPTURE:
        raise PcapError(f"a packet of {size} bytes; at most {MAX_CAPTURE} are read")
    data = file.read(size)
    if len(data) < size:
        raise PcapError("the file ends within a packet")
    return data


def _pcapng_frames(file: BinaryIO) -> Iterator[Frame]:
    """Do the same as `_frames` for pcapng.  The type of the first block was read already."""
    order, kind = "<", _PCAPNG
    interfaces: list[tuple[int, float]] = []
    """The link type of each interface, and the unit of its times in seconds."""
    while kind:
        head = _exactly(file, 8 if kind == _PCAPNG else 4)
        if kind == _PCAPNG:  # a new section
            order, interfaces = (">" if head[4:] == b"\x1a\x2b\x3c\x4d" else "<"), []
        size = struct.unpack(order + "I", head[:4])[0] - 4 - len(head)
        if size < 4:
            raise PcapError("a block is too short")
        block = _exactly(file, size)[:-4]
        block_type = struct.unpack(order + "I", kind)[0]
        try:
            if block_type == _INTERFACE:
                interfaces.append((struct.unpack_from(order + "H", block)[0], _read_unit(block[8:], order)))
            elif block_type in (_PACKET, _OLD_PACKET, _SIMPLE_PACKET):
                yield _read_packet(block_type, block, order, interfaces)
        except struct.error, IndexError:
            raise PcapError("a block is not valid") from None
        kind = file.read(4)
        if 0 < len(kind) < 4:
            raise PcapError("the file ends within a packet")


def _read_packet(block_type: int, block: bytes, order: str, interfaces: list[tuple[int, float]]) -> Frame:
    if block_type == _SIMPLE_PACKET:  # the first interface, and no time
        interface, link, time = 0, interfaces[0][0], 0.0
        start, size = 4, min(len(block) - 4, struct.unpack_from(order + "I", block)[0])
    else:
        interface, high, low, size = struct.unpack_from(
            order + ("4I" if block_type == _PACKET else "H2x3I"), block
        )
        link, unit = interfaces[interface]
        start, time = 20, (high << 32 | low) * unit
    # The caller turns IndexError into "a block is not valid".
    if size > len(block) - start or time > _LATEST_TIME:
        raise IndexError
    return Frame(time, block[start : start + size], link, interface)


def _read_unit(options: bytes, order: str) -> float:
    """Return the unit of an interface's times in seconds."""
    while len(options) >= 4:
        code, size = struct.unpack_from(order + "2H", options)
        if code == _RESOLUTION:
            exponent = options[4]
            # The highest bit selects a power of 2 instead of 10.
            return float(2.0 ** -(exponent & 0x7F) if exponent & 0x80 else 10.0**-exponent)
        options = options[4 + size + -size % 4 :]
    return 1e-6


def split_network_layer(frame: bytes, link: int) -> tuple[bytes, bytes]:
    """Return the protocol and the packet behind the link header."""
    if link in LINK_HEADERS:
        ethertype_at, end = LINK_HEADERS[link]
        while (ethertype := frame[ethertype_at : ethertype_at + 2]) in _VLAN_TAGS:
            ethertype_at, end = end + 2, end + 4
        return ethertype, frame[end:]
    packet = frame[4:] if link in _LOOPBACK else frame
    # Without an EtherType, the version in the first four bits decides.
    return (_IPV6 if packet[:1] >= b"\x60" else _IPV4), packet


def _datagram(time: float, frame: bytes, link: int, wanted: int) -> Datagram | None:
    protocol, packet = split_network_layer(frame, link)
    if protocol == _IPV4:
        return _ipv4(time, packet, wanted)
    if protocol == _IPV6:
        return _ipv6(time, packet, wanted)
    return None


def _ipv4(time: float, packet: bytes, wanted: int) -> Datagram | None:
    if len(packet) < 20 or packet[0] >> 4 != 4 or packet[9] != wanted:
        return None
    header_size = 4 * (packet[0] & 15)
    total, fragment = struct.unpack_from("!2xH2xH", packet)
    ends = socket.inet_ntoa(packet[12:16]), socket.inet_ntoa(packet[16:20])
    # With TCP segmentation offload (TSO), the capture can have length 0: the network card fills it in.
    total = total or len(packet)
    if fragment & 0x3FFF:  # more fragments, or an offset
        return Datagram(time, ends[0], 0, ends[1], 0, b"", "a fragment of an IP packet")
    return _transport(time, *ends, packet[header_size:total], total - header_size, wanted)


def _ipv6(time: float, packet: bytes, wanted: int) -> Datagram | None:
    if len(packet) < 40 or packet[0] >> 4 != 6:
        return None
    (length,) = struct.unpack_from("!H", packet, 4)
    length = length or len(packet) - 40  # as with IPv4, segmentation offload can leave it at 0
    next_header, at = packet[6], 40
    ends = f"[{ipaddress.IPv6Address(packet[8:24])}]", f"[{ipaddress.IPv6Address(packet[24:40])}]"
    while next_header in _IPV6_OPTIONS and at + 2 <= len(packet):
        next_header, at = packet[at], at + 8 * (packet[at + 1] + 1)
    if next_header == _IPV6_FRAGMENT:
        return Datagram(time, ends[0], 0, ends[1], 0, b"", "a fragment of an IP packet")
    if next_header != wanted:
        return None
    return _transport(time, *ends, packet[at : 40 + length], 40 + length - at, wanted)


def _transport(
    time: float, source: str, destination: str, data: bytes, length: int, protocol: int
) -> Datagram:
    """Read a UDP or TCP header.  `length`: the number of bytes that IP has sent with it."""
    if len(data) < (20 if protocol == TCP else 8):
        return Datagram(time, source, 0, destination, 0, b"", "captured only in part")
    source_port, destination_port = struct.unpack_from("!2H", data)
    source, destination = f"{source}:{source_port}", f"{destination}:{destination_port}"
    sequence = 0
    if protocol == TCP:
        (sequence,) = struct.unpack_from("!I", data, 4)
        payload = data[4 * (data[12] >> 4) :]
    else:
        (length,) = struct.unpack_from("!H", data, 4)
        payload = data[8:length]
    problem = "captured only in part" if len(data) < length else ""
    return Datagram(time, source, source_port, destination, destination_port, payload, problem, sequence)
