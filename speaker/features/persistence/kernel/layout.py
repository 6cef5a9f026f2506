"""The keys and values of the BPF maps.  `make generate` writes them from `bpf/shared.h`.

That file explains the fields.  Addresses, ports and nodes are bytes here, as the maps have them.
"""

from __future__ import annotations

import enum
import struct
from typing import Final, NamedTuple


class Bound(enum.IntEnum):
    MAX_ASKED = 64
    ROWS_IN_BLOCK = 16
    PORTS_IN_BLOCK = 256
    PORT_BLOCKS = 256
    HINT_BITS = 18
    TEST_PORTS = 65280
    SPARE_ETHER_TYPE = 34997


class Signal(enum.IntEnum):
    TAKE = 9
    ASK = 10
    NO = 11
    ASK_LAST = 12
    NO_LAST = 13
    TEST = 14
    TESTED = 15
    CONFIRM = 16


class Answer(enum.IntEnum):
    NONE = 0
    PLAIN = 1
    CONFIRMS = 2


class Mode(enum.IntEnum):
    STANDBY = 0
    TAKING_OVER = 1
    ACTIVE = 2


RATE: Final = struct.Struct("<Q Q")


class Rate(NamedTuple):
    """`struct rate` of the BPF program."""

    interval: int = 0
    burst: int = 0

    def pack(self) -> bytes:
        return RATE.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Rate:
        return cls(*RATE.unpack(data))


SETTINGS: Final = struct.Struct("<8s Q 16s 16s 16s 16s I I I I B B B 5x")


class Settings(NamedTuple):
    """`struct settings` of the BPF program."""

    node: bytes = bytes(8)
    speaker_until: int = 0
    questions: bytes = bytes(16)
    udp_port: bytes = bytes(16)
    handshakes: bytes = bytes(16)
    pings: bytes = bytes(16)
    connection_wait: int = 0
    open_time: int = 0
    half_closed_time: int = 0
    extra_time: int = 0
    mode: int = 0
    spreads: int = 0
    takes_new: int = 0

    def pack(self) -> bytes:
        return SETTINGS.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Settings:
        return cls(*SETTINGS.unpack(data))


LINK: Final = struct.Struct("<I 6s 2x")


class Link(NamedTuple):
    """`struct link` of the BPF program."""

    interface: int = 0
    mac: bytes = bytes(6)

    def pack(self) -> bytes:
        return LINK.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Link:
        return cls(*LINK.unpack(data))


class VipFlag(enum.IntFlag):
    PINGS = 1
    PINGS_OF_SOME = 2
    SETTLED = 4
    FOR_TESTS = 8
    ELSEWHERE = 16
    DRAINED = 32


VIP: Final = struct.Struct("<8s I 4x")


class Vip(NamedTuple):
    """`struct vip` of the BPF program."""

    former: bytes = bytes(8)
    flags: int = 0

    def pack(self) -> bytes:
        return VIP.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Vip:
        return cls(*VIP.unpack(data))


class HintFlag(enum.IntFlag):
    VIP = 1
    GONE = 2
    SENDS = 4
    POD = 8


PING_RANGE: Final = struct.Struct("<I 16s 16s")


class PingRange(NamedTuple):
    """`struct ping_range` of the BPF program."""

    bits: int = 0
    vip: bytes = bytes(16)
    client: bytes = bytes(16)

    def pack(self) -> bytes:
        return PING_RANGE.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> PingRange:
        return cls(*PING_RANGE.unpack(data))


SUBNET: Final = struct.Struct("<I 16s")


class Subnet(NamedTuple):
    """`struct subnet` of the BPF program."""

    bits: int = 0
    address: bytes = bytes(16)

    def pack(self) -> bytes:
        return SUBNET.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Subnet:
        return cls(*SUBNET.unpack(data))


PORT_KEY: Final = struct.Struct("<16s 2s B 1x")


class PortKey(NamedTuple):
    """`struct port_key` of the BPF program."""

    vip: bytes = bytes(16)
    port: bytes = bytes(2)
    protocol: int = 0

    def pack(self) -> bytes:
        return PORT_KEY.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> PortKey:
        return cls(*PORT_KEY.unpack(data))


class PortFlag(enum.IntFlag):
    STICKY = 1
    GONE = 2
    OF_SERVICE = 4
    WAITS = 8


PORT: Final = struct.Struct("<8s Q I I")


class Port(NamedTuple):
    """`struct port` of the BPF program."""

    table: bytes = bytes(8)
    paid_until: int = 0
    rows: int = 0
    flags: int = 0

    def pack(self) -> bytes:
        return PORT.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Port:
        return cls(*PORT.unpack(data))


BLOCK_KEY: Final = struct.Struct("<8s I I")


class BlockKey(NamedTuple):
    """`struct block_key` of the BPF program."""

    table: bytes = bytes(8)
    rows: int = 0
    block: int = 0

    def pack(self) -> bytes:
        return BLOCK_KEY.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> BlockKey:
        return cls(*BLOCK_KEY.unpack(data))


BLOCK: Final = struct.Struct("<128s 128s")


class Block(NamedTuple):
    """`struct block` of the BPF program."""

    first: bytes = bytes(128)
    second: bytes = bytes(128)

    def pack(self) -> bytes:
        return BLOCK.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Block:
        return cls(*BLOCK.unpack(data))


SHARING_KEY: Final = struct.Struct("<8s 8s")


class SharingKey(NamedTuple):
    """`struct sharing_key` of the BPF program."""

    table: bytes = bytes(8)
    node: bytes = bytes(8)

    def pack(self) -> bytes:
        return SHARING_KEY.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> SharingKey:
        return cls(*SHARING_KEY.unpack(data))


SENDERS: Final = struct.Struct("<2048s")


class Senders(NamedTuple):
    """`struct senders` of the BPF program."""

    of_block: bytes = bytes(2048)

    def pack(self) -> bytes:
        return SENDERS.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Senders:
        return cls(*SENDERS.unpack(data))


PEER_KEY: Final = struct.Struct("<8s I 4x")


class PeerKey(NamedTuple):
    """`struct peer_key` of the BPF program."""

    node: bytes = bytes(8)
    link: int = 0

    def pack(self) -> bytes:
        return PEER_KEY.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> PeerKey:
        return cls(*PEER_KEY.unpack(data))


PEER: Final = struct.Struct("<6s B B Q Q Q")


class Peer(NamedTuple):
    """`struct peer` of the BPF program."""

    mac: bytes = bytes(6)
    answers: int = 0
    takes_new: int = 0
    first_test: int = 0
    last_test: int = 0
    unanswered: int = 0

    def pack(self) -> bytes:
        return PEER.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Peer:
        return cls(*PEER.unpack(data))


ORDER: Final = struct.Struct("<512s H B 5x")


class Order(NamedTuple):
    """`struct order` of the BPF program."""

    nodes: bytes = bytes(512)
    version: int = 0
    confirms: int = 0

    def pack(self) -> bytes:
        return ORDER.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Order:
        return cls(*ORDER.unpack(data))


FLOW_KEY: Final = struct.Struct("<16s 16s 2s 2s B 3x")


class FlowKey(NamedTuple):
    """`struct flow_key` of the BPF program."""

    client: bytes = bytes(16)
    vip: bytes = bytes(16)
    client_port: bytes = bytes(2)
    vip_port: bytes = bytes(2)
    protocol: int = 0

    def pack(self) -> bytes:
        return FLOW_KEY.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> FlowKey:
        return cls(*FLOW_KEY.unpack(data))


ARRIVAL: Final = struct.Struct("<I I B B B B")


class Arrival(NamedTuple):
    """`struct arrival` of the BPF program."""

    interface: int = 0
    second: int = 0
    ttl: int = 0
    may_be_routed: int = 0
    is_icmp_error: int = 0
    tcp_flags: int = 0

    def pack(self) -> bytes:
        return ARRIVAL.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Arrival:
        return cls(*ARRIVAL.unpack(data))


class FlowFlag(enum.IntFlag):
    KNOWS_NEXT_BYTE = 1
    ANSWERED = 2
    CLIENT_FIN = 4
    SERVER_FIN = 8
    STALLED = 16
    ADOPTED = 32
    RARELY_ANSWERED = 64
    AFTER_SYN = 128
    PROVISIONAL = 256
    COUNTED = 512
    SAMPLED = 1024
    DIALOGUE = 2048


FLOW: Final = struct.Struct("<8s I I I H H")


class Flow(NamedTuple):
    """`struct flow` of the BPF program."""

    node: bytes = bytes(8)
    expires: int = 0
    since: int = 0
    next_byte: int = 0
    repeats: int = 0
    flags: int = 0

    def pack(self) -> bytes:
        return FLOW.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Flow:
        return cls(*FLOW.unpack(data))


LIMITS: Final = struct.Struct("<Q Q Q Q Q Q Q Q")


class Limits(NamedTuple):
    """`struct limits` of the BPF program."""

    questions: int = 0
    udp_questions: int = 0
    handshakes: int = 0
    pings: int = 0
    flood_until: int = 0
    full_until: int = 0
    sees_answers: int = 0
    hides_until: int = 0

    def pack(self) -> bytes:
        return LIMITS.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Limits:
        return cls(*LIMITS.unpack(data))


COUNTERS: Final = struct.Struct("<Q Q Q Q Q Q Q Q Q Q Q Q Q Q")


class Counters(NamedTuple):
    """`struct counters` of the BPF program."""

    questions: int = 0
    not_asked: int = 0
    needed: int = 0
    added: int = 0
    own_connections: int = 0
    own_packets: int = 0
    opening_full: int = 0
    mine_full: int = 0
    closing_full: int = 0
    moved_full: int = 0
    streams_full: int = 0
    clients_full: int = 0
    fragments_full: int = 0
    rescued: int = 0

    def pack(self) -> bytes:
        return COUNTERS.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Counters:
        return cls(*COUNTERS.unpack(data))


ATTEMPTS: Final = struct.Struct("<I I I I I I I I")


class Attempts(NamedTuple):
    """`struct attempts` of the BPF program."""

    attempts: int = 0
    replies: int = 0
    refusals: int = 0
    served_on_lan: int = 0
    served_routed: int = 0
    stalls_on_lan: int = 0
    stalls_routed: int = 0
    of_known_clients: int = 0

    def pack(self) -> bytes:
        return ATTEMPTS.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Attempts:
        return cls(*ATTEMPTS.unpack(data))


TRAFFIC: Final = struct.Struct("<Q Q")


class Traffic(NamedTuple):
    """`struct traffic` of the BPF program."""

    connections: int = 0
    packets: int = 0

    def pack(self) -> bytes:
        return TRAFFIC.pack(*self)

    @classmethod
    def unpack(cls, data: bytes) -> Traffic:
        return cls(*TRAFFIC.unpack(data))
