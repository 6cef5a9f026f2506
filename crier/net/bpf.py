"""Builds classic BPF filters for packet and netlink sockets, so that the kernel drops unneeded packets.

The main use is to receive only the ARP and NDP frames about VIPs.  See SO_ATTACH_FILTER in socket(7).  An
offset in a program counts bytes from the start of the Ethernet frame, or selects the kernel's data about the
frame.
"""

from __future__ import annotations

import ctypes
import heapq
import itertools
import socket
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from crier.net.packets import ACK, RST, SYN

LOAD_BYTE, LOAD_HALF, LOAD_WORD, RETURN = 0x30, 0x28, 0x20, 0x06
EQUAL, GREATER, NOT_LESS, HAS_BIT = 0x15, 0x25, 0x35, 0x45
_INSTRUCTION: Final = struct.Struct("=HBBI")

_ANCILLARY: Final = 0xFFFFF000  # SKF_AD_OFF: offsets from here on select the kernel's data about the frame
_PACKET_TYPE: Final = _ANCILLARY + 4
_INTERFACE: Final = _ANCILLARY + 8

_PACKET_OTHERHOST, _PACKET_OUTGOING = 3, 4
_ARP_REQUEST, _ARP_REPLY = 1, 2
_SO_ATTACH_FILTER: Final = 26
_MULTIPART: Final = 2
"""Flag of each netlink message that is a part of a dump (NLM_F_MULTI)."""
_WHOLE: Final = 0x40000
"""The return value that accepts a frame in full: a length above that of any frame."""

BLOCK: Final = 8
"""Number of addresses in a block.  The filter accepts whole blocks, so it changes rarely."""
MAX_RANGES: Final = 32
"""Largest number of ranges in one program, because a jump skips at most 255 instructions."""

Ranges: TypeAlias = tuple[tuple[int, int], ...]
"""Sorted ranges of addresses: the first and the last value of the last 32 bits."""
Instruction: TypeAlias = tuple[int, int, str | None, str | None]
"""Code, operand, jump if true, jump if false.  A jump is a label, or None for the next instruction."""


def block(address: bytes) -> int:
    """Return the number of the block that contains an address, by its last 32 bits."""
    return int.from_bytes(address[-4:], "big") // BLOCK


def ranges(blocks: Iterable[int]) -> Ranges:
    """Return ranges that contain these blocks.

    There are at most `MAX_RANGES`.  If more would be needed, some ranges also contain the addresses between
    two blocks.
    """
    ordered = sorted(blocks)
    gaps = [(before, after) for before, after in itertools.pairwise(ordered) if after - before > 1]
    # Split the blocks at their widest gaps.
    widest = sorted(heapq.nlargest(MAX_RANGES - 1, gaps, key=lambda gap: (gap[1] - gap[0], gap)))
    firsts = [*ordered[:1], *(after for _, after in widest)]
    lasts = [*(before for before, _ in widest), *ordered[-1:]]
    return tuple((first * BLOCK, (last + 1) * BLOCK - 1) for first, last in zip(firsts, lasts, strict=True))


def arp(interface: int, addresses: Ranges) -> bytes:
    """Return a program that accepts ARP messages with one of these addresses as target or sender."""
    operation, sender, target = 20, 28, 38  # the offsets
    tests = [(LOAD_HALF, operation, (_ARP_REQUEST, _ARP_REPLY))]
    return _program(interface, tests, [(target, addresses), (sender, addresses)])


def neighbour_discovery(interface: int, addresses: Ranges) -> bytes:
    """Return a program that accepts neighbor messages with one of these addresses as target or source."""
    # The next header must be ICMPv6, and its type a solicitation or advertisement.  The last 32 bits of the
    # target are at offset 74, and those of the source at 34.
    tests = [(LOAD_BYTE, 20, (58,)), (LOAD_BYTE, 54, (135, 136))]
    return _program(interface, tests, [(74, addresses), (34, addresses)])


def replies_to_syns(interface: int, version: int, acknowledged: Ranges) -> bytes:
    """Return a program that accepts SYN-ACKs and resets with these acknowledgment numbers.

    Segments with IP options or IPv6 extension headers are dropped.
    """
    # The offsets of the protocol and of the TCP header.  Protocol 6 is TCP.
    protocol, tcp = (23, 34) if version == 4 else (20, 54)
    tests = [(LOAD_BYTE, protocol, (6,)), (LOAD_BYTE, tcp + 13, (SYN | ACK, RST | ACK))]
    return _program(interface, tests, [(tcp + 8, acknowledged)])


def udp_to(interface: int, port: int) -> bytes:
    """Return a program that accepts IPv4 datagrams to this UDP port, without IP options.

    It also accepts those that this machine sends, which a socket with `ETH_P_ALL` gets.
    """
    # The ethertype, version 4 with a header of 20 bytes, protocol 17 (UDP), and the destination port.
    tests = [
        (LOAD_HALF, 12, (0x0800,)),
        (LOAD_BYTE, 14, (0x45,)),
        (LOAD_BYTE, 23, (17,)),
        (LOAD_HALF, 36, (port,)),
    ]
    return _program(interface, tests, [(26, ((0, 0xFFFFFFFF),))], outgoing=True)  # from any address


def attempts_to(interface: int, version: int, addresses: Ranges) -> bytes:
    """Return a program that accepts TCP SYNs and UDP datagrams to these addresses, of one IP version.

    It drops packets with IPv4 options or IPv6 extension headers, and all IPv4 fragments but the first.
    """
    # The offsets of the protocol, of the last 32 bits of the destination, and of TCP's flags.
    protocol, destination, flags = (23, 30, 47) if version == 4 else (20, 50, 67)
    plain_ipv4: list[Instruction] = [
        (LOAD_BYTE, 14, None, None),
        (EQUAL, 0x45, None, "drop"),  # version 4, with a header of 20 bytes
        (LOAD_HALF, 20, None, None),
        (HAS_BIT, 0x1FFF, "drop", None),  # the fragment's offset
    ]
    syn_or_udp: list[Instruction] = [
        (LOAD_BYTE, protocol, None, None),
        (EQUAL, socket.IPPROTO_UDP, "tests", None),
        (EQUAL, socket.IPPROTO_TCP, None, "drop"),
        (LOAD_BYTE, flags, None, None),
        (HAS_BIT, ACK, "drop", None),
        (HAS_BIT, SYN, "tests", "drop"),
    ]
    prelude = [*plain_ipv4, *syn_or_udp] if version == 4 else syn_or_udp
    return _program(interface, [], [(destination, addresses)], prelude)


def route_events(new: int, deleted: int, kind: int, protocols: Sequence[int]) -> bytes:
    """Return a program for a netlink socket that passes only the events about some routes.

    `new` and `deleted` are the types of the route messages.  A route passes if it has the type `kind` and one
    of the `protocols`.  All other messages pass, and so do the replies to dump requests.
    """
    code: list[Instruction] = [
        (LOAD_HALF, 4, None, None),  # the message's type
        (EQUAL, _native(new), "route", None),
        (EQUAL, _native(deleted), "route", "take"),
        (LOAD_HALF, 6, None, None),  # its flags
        (HAS_BIT, _native(_MULTIPART), "take", None),
        (LOAD_BYTE, 23, None, None),  # the route's type
        (EQUAL, kind, None, "drop"),
        (LOAD_BYTE, 21, None, None),  # its origin
        *((EQUAL, protocol, "take", None) for protocol in protocols),
    ]
    # The label "route" is the fourth instruction, which loads the flags.
    return assemble(code, {"route": 3})


def _native(number: int) -> int:
    """Return the operand for a 16-bit number of this machine, because BPF reads the other byte order."""
    return int.from_bytes(struct.pack("=H", number), "big")


def _program(
    interface: int,
    tests: Sequence[tuple[int, int, tuple[int, ...]]],
    words: Sequence[tuple[int, Ranges]],
    prelude: Sequence[Instruction] = (),
    *,
    outgoing: bool = False,
) -> bytes:
    """Return a program that accepts a frame if all `tests` succeed and one of the `words` is in a range.

    `tests`: for each test the load instruction, the offset and the allowed values.
    `words`: the offsets of 32-bit values, each with the ranges that it is compared with.
    `prelude`: code that runs before the tests.  It may jump to the labels "take", "drop" and "tests".
    `outgoing`: whether the frames that this machine sends count, too.

    The program drops frames of other interfaces, because a socket also gets frames of VLAN and macvlan
    interfaces on top of its own interface.  It drops frames for other hosts.  The kernel marks a frame of an
    unknown VLAN in the same way.
    """
    code: list[Instruction] = [
        (LOAD_WORD, _INTERFACE, None, None),
        (EQUAL, interface, None, "drop"),
        (LOAD_WORD, _PACKET_TYPE, None, None),
        (EQUAL, _PACKET_OTHERHOST, "drop", None),
        *([] if outgoing else [(EQUAL, _PACKET_OUTGOING, "drop", None)]),
        *prelude,
    ]
    labels = {"tests": len(code)}
    for number, (load, offset, values) in enumerate(tests):
        code.append((load, offset, None, None))
        matched = f"matched {number}"
        code += [(EQUAL, value, matched, None) for value in values[:-1]]
        code.append((EQUAL, values[-1], matched, "drop"))
        labels[matched] = len(code)
    for number, (offset, addresses) in enumerate(words):
        over = f"word {number} is in no range"
        code.append((LOAD_WORD, offset, None, None))
        for first, last in addresses:
            code.append((NOT_LESS, first, None, over))
            next_range = f"word {number} is beyond {last}"
            code.append((GREATER, last, next_range, "take"))
            labels[next_range] = len(code)
        labels[over] = len(code)
    return assemble(code, labels)


def assemble(code: Sequence[Instruction], labels: Mapping[str, int]) -> bytes:
    """Return a program that ends at one of the labels `drop` and `take`, which this function adds.

    `labels`: the number of the instruction at each other label.
    """
    ends: list[Instruction] = [(RETURN, 0, None, None), (RETURN, _WHOLE, None, None)]
    positions = {**labels, "drop": len(code), "take": len(code) + 1}
    program = b""
    for position, (opcode, operand, if_true, if_false) in enumerate((*code, *ends)):
        # A jump is the number of instructions to skip.
        jumps = (positions[label] - position - 1 if label else 0 for label in (if_true, if_false))
        program += _INSTRUCTION.pack(opcode, *jumps, operand)
    return program


def attach(sock: socket.socket, program: bytes) -> None:
    """Replace the socket's filter.  Raises OSError if the kernel refuses it."""
    buffer = ctypes.create_string_buffer(program, len(program))
    # struct sock_fprog: number of instructions, pointer to the first
    sock.setsockopt(
        socket.SOL_SOCKET,
        _SO_ATTACH_FILTER,
        struct.pack("@HP", len(program) // _INSTRUCTION.size, ctypes.addressof(buffer)),
    )


def open_unbound_socket() -> socket.socket:
    """Open a packet socket that receives nothing until `bind` gives it a protocol.  Raises OSError."""
    return socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)


def open_socket(
    interface: str, protocol: int, program: bytes, spare: socket.socket | None = None
) -> socket.socket:
    """Open a socket for whole frames that `program` accepts, or reuse `spare`.  Raises OSError."""
    sock = spare or open_unbound_socket()
    try:
        attach(sock, program)
        # Python binds by name, which can belong to another interface after a rename.  The filter checks the
        # index, so no wrong frame is read until netlink reports the new name.
        sock.bind((interface, protocol))
    except OSError:
        sock.close()
        raise
    return sock
