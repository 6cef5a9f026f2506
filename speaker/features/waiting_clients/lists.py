"""Makes compact lists of connections, and encodes the messages between a node and its backups.  No I/O."""

from __future__ import annotations

import socket
from array import array
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import batched, chain, compress, islice
from operator import not_
from typing import Annotated, Final, NamedTuple, TypeAlias

import msgspec

from crier.net.conntrack import FlowTuple
from speaker.features.persistence.kernel.keys import IPV4_PREFIX
from speaker.features.persistence.kernel.layout import FLOW_KEY

MAX_CONNECTIONS: Final = 65_536
"""Limit for one node's list.  The clients of further connections get their reset only when they send."""
_PORT_SIZE: Final = 2
_BATCH_SIZE: Final = 1024


class BadList(Exception):
    """Raised by `decode` for an invalid message.  It raises no other exception, and quotes no address."""


class VipPort(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A TCP port of a VIP."""

    vip: Annotated[bytes, msgspec.Meta(min_length=4, max_length=16)]
    port: Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]

    @property
    def client_size(self) -> int:
        return len(self.vip) + _PORT_SIZE


Clients: TypeAlias = Mapping[VipPort, bytes]
"""For each port, the address and the port of each of its clients, one after the other."""
_Name: TypeAlias = Annotated[str, msgspec.Meta(max_length=253)]


class Update(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Tells a backup of connections that the sender's node serves."""

    sender: _Name
    is_complete: bool
    """True if they replace the backup's list; False if they are added to it."""
    clients: Annotated[tuple[tuple[VipPort, bytes], ...], msgspec.Meta(max_length=MAX_CONNECTIONS)]


class Request(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Asks for a complete list, because the sender is a backup that has none."""

    sender: _Name
    has_prompted: bool = False
    """True if it has used the list up, because the receiver's node was silent for too long."""


Message: TypeAlias = Update | Request
_decoder: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)


def encode(message: Message) -> bytes:
    return msgspec.msgpack.encode(message)


def decode(payload: bytes) -> Message:
    """Decode a peer's message.  Raises BadList."""
    try:
        message = _decoder.decode(payload)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        raise BadList("it is neither an update nor a request") from None
    if isinstance(message, Update):
        if any(
            len(port.vip) not in (4, 16) or len(each) % port.client_size for port, each in message.clients
        ):
            raise BadList("an address has a wrong size")
        if count(message.clients) > MAX_CONNECTIONS:
            raise BadList(f"it has more than {MAX_CONNECTIONS} connections")
    return message


def count(clients: Iterable[tuple[VipPort, bytes]]) -> int:
    return sum(len(each) // port.client_size for port, each in clients)


def count_of_busiest_host(port: VipPort, packed: bytes) -> int:
    """Return the most connections that one client address has to a port."""
    starts = range(0, len(packed), port.client_size)
    return max(Counter(packed[start : start + len(port.vip)] for start in starts).values(), default=0)


def list_replies(clients: Clients) -> Iterator[FlowTuple]:
    """Yield each connection as the tuple of its server's packets."""
    for port, packed in clients.items():
        for end in range(port.client_size, len(packed) + 1, port.client_size):
            address, client_port = (
                packed[end - port.client_size : end - _PORT_SIZE],
                packed[end - _PORT_SIZE : end],
            )
            yield FlowTuple(port.vip, address, socket.IPPROTO_TCP, port.port, int.from_bytes(client_port))


def group(keys: Iterable[bytes]) -> Clients:
    """Return the TCP connections among these keys of the BPF program's tables."""
    by_port: defaultdict[tuple[bytes, bytes], bytearray] = defaultdict(bytearray)
    for client, vip, client_port, vip_port, protocol in map(FLOW_KEY.unpack, keys):
        if protocol == socket.IPPROTO_TCP:
            address = client[len(IPV4_PREFIX) :] if vip.startswith(IPV4_PREFIX) else client
            by_port[vip, vip_port].extend(address + client_port)
    return {
        VipPort(vip.removeprefix(IPV4_PREFIX), int.from_bytes(port)): bytes(packed)
        for (vip, port), packed in by_port.items()
    }


class Scan(NamedTuple):
    """The connections that a node serves at one moment."""

    hashes: array[int]
    """Those of all connections, for the next scan."""
    clients: Clients
    """The connections that are new."""


def scan(keys: Iterable[bytes], earlier: Iterable[int] = ()) -> Scan:
    """Compare the keys of the BPF program's tables with the `hashes` of an earlier scan."""
    hashes, known = array("q"), set(earlier)

    def select_new(batch: tuple[bytes, ...]) -> Iterable[bytes]:
        of_batch = list(map(hash, batch))  # a loop in Python would take twice as long
        hashes.fromlist(of_batch)
        return compress(batch, map(not_, map(known.__contains__, of_batch)))

    batches = batched(islice(keys, MAX_CONNECTIONS), _BATCH_SIZE, strict=False)
    return Scan(hashes, group(chain.from_iterable(map(select_new, batches))))
