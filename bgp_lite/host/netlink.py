"""Encodes and decodes the headers and attributes of netlink(7) messages, and sends requests to the kernel.

The library pyroute2 can do this, too.  But its import takes 0.2 s, and 12 MiB of memory in each process.  Its
smaller distribution pyroute2-minimal takes 7 MiB.  Crier's speaker, which uses this module, needs 40 MiB
without Kubernetes, and must not need more than 45.  The tests compare the decoded messages with those of
pyroute2.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

ERROR, DONE = 2, 3
"""Types of the messages that end a response of the kernel."""
REQUEST, ACK, DUMP = 0x1, 0x4, 0x300
"""Flags of requests.  `DUMP` asks for all objects."""
INTERRUPTED: Final = 0x10
"""Flag of any message in a response (NLM_F_DUMP_INTR).  The objects changed meanwhile, so some may be
missing."""
MAX_DATAGRAM: Final = 65536
_MAX_DUMPS: Final = 16
"""Largest number of requests for the same objects, while these change all the time."""
_NO_OBJECTS: Final = (errno.ENOENT, errno.ENODEV, errno.EAFNOSUPPORT)
"""Errors that end the dump of a table, an interface or an address family that does not exist."""

# native byte order, which is the kernel's: length, type, flags, sequence, port
_HEADER: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")
_ERRNO: Final = struct.Struct("=i")
_MAX_ERRNO: Final = 4095


class BadNetlink(Exception):
    """An invalid netlink message."""


class Message(NamedTuple):
    kind: int
    flags: int
    sequence: int
    body: bytes


def encode(kind: int, flags: int, body: bytes, sequence: int = 1) -> bytes:
    """Return a request."""
    return _HEADER.pack(_HEADER.size + len(body), kind, flags | REQUEST, sequence, 0) + body


def encode_attribute(kind: int, value: bytes) -> bytes:
    """Return an attribute, padded to a multiple of 4 bytes."""
    return _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value + bytes(-len(value) % 4)


def messages(datagram: bytes) -> Iterator[Message]:
    """Yield the messages of a datagram.  Raises BadNetlink for an invalid length."""
    at = 0
    while at < len(datagram):
        if len(datagram) - at < _HEADER.size:
            raise BadNetlink(f"{len(datagram) - at} bytes after the last message")
        length, kind, flags, sequence, _port = _HEADER.unpack_from(datagram, at)
        if not _HEADER.size <= length <= len(datagram) - at:
            raise BadNetlink(f"message of {length} bytes at {at} of {len(datagram)}")
        yield Message(kind, flags, sequence, datagram[at + _HEADER.size : at + length])
        at += _aligned(length)


def dump(
    sock: socket.socket,
    kind: int,
    body: bytes,
    keep: Callable[[Message], bool] = lambda _: True,
    most: int | None = None,
) -> list[Message]:
    """Request all objects of one kind from the kernel, and return its messages.

    `keep` chooses the messages while they arrive, so that the others take no memory.  After `most` of them,
    the rest of the response stays in the socket.

    Repeat the request if the objects change meanwhile.  After `_MAX_DUMPS` tries, accept an incomplete
    response.  Raises OSError if the kernel refuses the request, and BadNetlink for an invalid response.
    """
    response: list[Message] = []
    for sequence in range(1, _MAX_DUMPS + 1):
        sock.send(encode(kind, DUMP, body, sequence))
        response, is_complete = _read_dump(sock, sequence, keep, most)
        if is_complete:
            break
    return response


def confirm(sock: socket.socket, request: bytes) -> None:
    """Send a request with the flag `ACK`, and wait for the response.  Raises OSError if that is an error."""
    sock.send(request)
    for message in messages(sock.recv(MAX_DATAGRAM)):
        if message.kind == ERROR and (error := read_error(message)).errno:
            raise error


def read_error(message: Message) -> OSError:
    """Return the error in a message of the type `ERROR`.  In an acknowledgement, its number is 0.

    Raises BadNetlink if the message is too short for an error number.
    """
    if len(message.body) < _ERRNO.size:
        raise BadNetlink(f"an error message of {len(message.body)} bytes")
    number = -_ERRNO.unpack_from(message.body)[0]
    if abs(number) > _MAX_ERRNO:
        raise BadNetlink(f"the error number {number}")
    return OSError(number, os.strerror(number))


def find_dump_error(message: Message) -> OSError | None:
    """Return the error with which this message ends a dump, or None.

    If a dump fails after it has begun, the kernel sends no `ERROR`, but puts the error number into `DONE`.
    """
    if message.kind == ERROR:
        return read_error(message)
    if message.kind != DONE or len(message.body) < _ERRNO.size:
        return None
    error = read_error(message)
    return None if error.errno in (0, *_NO_OBJECTS) else error


def _read_dump(
    sock: socket.socket, sequence: int, keep: Callable[[Message], bool], most: int | None
) -> tuple[list[Message], bool]:
    """Return the response to a request, and whether it is complete."""
    kept: list[Message] = []
    is_complete = True
    while True:
        for message in messages(sock.recv(MAX_DATAGRAM)):
            if message.sequence != sequence:
                continue
            is_complete = is_complete and not message.flags & INTERRUPTED
            if error := find_dump_error(message):
                raise error
            if message.kind == DONE:
                return kept, is_complete
            if keep(message):
                kept.append(message)
            if len(kept) == most:
                return kept, True


def attributes(body: bytes, at: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yield type and value of the attributes that start at offset `at`.

    Raises BadNetlink for an invalid length.
    """
    while at + _ATTRIBUTE.size <= len(body):
        length, kind = _ATTRIBUTE.unpack_from(body, at)
        if not _ATTRIBUTE.size <= length <= len(body) - at:
            raise BadNetlink(f"attribute of {length} bytes")
        yield kind, body[at + _ATTRIBUTE.size : at + length]
        at += _aligned(length)


def _aligned(length: int) -> int:
    return (length + 3) & ~3
