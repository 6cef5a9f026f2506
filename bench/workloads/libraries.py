"""The calls of `memberlist` and `bgp_lite`, without sockets, and the subcommand `decode` of each."""

from __future__ import annotations

import random
import socket
import struct
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from bench.workloads.captures import Host, make_ipv4, write_capture
from bench.workloads.programs import REPEATS, measure_short_command
from bench.workloads.workload import Cost, Group, in_own_process, measure_call, require
from bgp_lite.adj_rib_out import AdjRibOut, SessionEncoding
from bgp_lite.prefix import Family, Prefix, parse_prefix
from bgp_lite.wire import attributes
from bgp_lite.wire.codec import Framer, decode
from bgp_lite.wire.messages import Update
from memberlist.config import DEFAULT_PORT, Config
from memberlist.core import Core
from memberlist.testing import secure_wire
from memberlist.wire import codec, steps, stream
from memberlist.wire.messages import Alive, Dead, PushNodeState, PushPull
from memberlist.wire.packet import Wire

ROUTES_PER_PATH: Final = 20
BGP_PORT: Final = 179
AS_NUMBERS: Final = attributes.AsNumbers(64512, 64513, four_octet_as=True)
_NONCE: Final = bytes(12)


def _measure_best(work: Callable[[], object]) -> Cost:
    """Return the lowest cost of some calls, because one of a few milliseconds is noisy."""
    return min(measure_call(work) for _ in range(REPEATS))


def _list_members(count: int) -> list[Alive]:
    rng = random.Random(count)
    hosts = enumerate(map(Host.numbered, range(count)))
    return [
        Alive(rng.randrange(1, 99), f"node-{n}", each.ipv4, DEFAULT_PORT, rng.randbytes(rng.randrange(32)))
        for n, each in hosts
    ]


def _start_member(members: PushPull) -> Core:
    core = Core(Config(name="me"), address="192.0.2.1", port=DEFAULT_PORT, now=0.0, rng=random.Random(0))
    core.start(0.0)
    core.merge(members, join=True, now=0.0)
    require(len(core.members()) == len(members.nodes) + 1, "members are missing")
    return core


def measure_memberlist(count: int) -> dict[str, Cost]:
    members, secure = _list_members(count), secure_wire()
    states = (PushNodeState(m.node, m.addr, m.port, m.meta, m.incarnation, 0) for m in members)
    everybody = PushPull(True, tuple(states))

    def encode() -> list[bytes]:
        return [secure.seal([codec.encode(each)], crc=True, nonce=_NONCE) for each in members]

    def decode_packets() -> None:
        require(sum(len(secure.open(each)) for each in packets) == count, "packets are lost")

    def push_and_pull() -> None:
        state = core.local_state(join=False)
        data = steps.finish(stream.encode_in_steps(state, secure, dialling=True, nonce=_NONCE))
        received = stream.Reader(secure, accepted=True).feed(data)
        require(received == state, "the member list has changed")
        core.merge(state, join=False, now=1.0)

    def come_and_go() -> None:
        alone = _start_member(PushPull(True, ()))
        messages: list[Alive | Dead] = [*members, *(Dead(m.incarnation, m.node, m.node) for m in members)]
        for message in messages:
            alone.handle_packet([message], ("192.0.2.2", DEFAULT_PORT), 1.0)
        require((len(alone.nodes()), len(alone.members())) == (count + 1, 1), "members have not left")

    packets, core = encode(), _start_member(everybody)
    calls = encode, decode_packets, lambda: _start_member(everybody), push_and_pull, come_and_go
    return dict(zip(MEMBERLIST, map(_measure_best, calls), strict=True))


def _make_routes(count: int) -> dict[Prefix, attributes.Path]:
    """Return host routes of both families, with paths whose number grows, too."""
    rng = random.Random(count)
    paths = [attributes.Path(communities=(n, 65000)) for n in range(count // ROUTES_PER_PATH)]
    texts = (
        socket.inet_ntoa(each.ipv4) if rng.random() < 0.7 else socket.inet_ntop(socket.AF_INET6, each.ipv6)
        for each in map(Host.numbered, rng.sample(range(4 * count), count))
    )
    return {parse_prefix(text): rng.choice(paths) for text in texts}


def _send(rib: AdjRibOut) -> list[bytes]:
    me = Host.numbered(0)
    next_hops = {Family.IPV4: me.ipv4, Family.IPV6: me.ipv6}
    return [*rib.messages(SessionEncoding(AS_NUMBERS, next_hops, frozenset(Family)))]


def _announce(routes: Mapping[Prefix, attributes.Path]) -> tuple[AdjRibOut, list[bytes]]:
    rib = AdjRibOut()
    rib.session_up(Family)
    rib.replace(routes)
    return rib, _send(rib)


def measure_bgp(count: int) -> dict[str, Cost]:
    routes = _make_routes(count)
    updates = b"".join(_announce(routes)[1])

    def change_one_by_one() -> None:
        rib, _ = _announce({})
        for prefix, path in routes.items():
            rib.announce(prefix, path)
            _send(rib)
        require(len(rib.sent) == count, "routes are missing")
        for prefix in routes:
            rib.withdraw(prefix)
            _send(rib)
        require(not rib.sent, "routes remain")

    def withdraw_all() -> None:
        rib = announced.pop()
        rib.replace({})
        require(_send(rib) and not rib.sent, "routes remain")

    def decode_updates() -> None:
        framer = Framer()
        framer.feed(updates)
        messages = (decode(*frame) for frame in iter(framer.next_frame, None))
        prefixes = sum(len(each.announced) for each in messages if isinstance(each, Update))
        require(prefixes == count, "routes are missing")

    announced = [_announce(routes)[0] for _ in range(2 * REPEATS)]  # `measure_call` calls twice
    calls = lambda: _announce(routes), withdraw_all, change_one_by_one, decode_updates
    return dict(zip(BGP, map(_measure_best, calls), strict=True))


def _list_gossip_frames(count: int) -> Iterator[bytes]:
    for number, member in enumerate(_list_members(count)):
        packet = Wire().seal([codec.encode(member)], crc=True, nonce=_NONCE)
        header = struct.pack("!3H2x", DEFAULT_PORT, DEFAULT_PORT, 8 + len(packet))
        yield make_ipv4(Host.numbered(number), Host.numbered(0), socket.IPPROTO_UDP, header + packet)


def _list_bgp_frames(count: int) -> Iterator[bytes]:
    sequence, (rib, _) = 1, _announce({})
    for prefix, path in _make_routes(count).items():
        rib.announce(prefix, path)
        update = b"".join(_send(rib))
        header = struct.pack("!2HI4x2B6x", 40000, BGP_PORT, sequence, 0x50, 0x18)
        yield make_ipv4(Host.numbered(0), Host.numbered(1), socket.IPPROTO_TCP, header + update)
        sequence += len(update)


def _decode(library: str, source: Path, frames: Iterable[bytes], expected: str) -> Cost:
    with tempfile.NamedTemporaryFile() as file:
        write_capture(Path(file.name), frames)
        return measure_short_command(source, (library, "decode", file.name), expected)


def measure_decoders(count: int, source: Path) -> dict[str, Cost]:
    return {
        "memberlist decode": _decode("memberlist", source, _list_gossip_frames(count), f"node-{count - 1}"),
        "bgp_lite decode": _decode(
            "bgp_lite", source, _list_bgp_frames(count), str([*_make_routes(count)][-1])
        ),
    }


MEMBERLIST: Final = (
    "memberlist: encode a packet about each member",
    "memberlist: decode these packets",
    "memberlist: join",
    "memberlist: push/pull",
    "memberlist: members come and go",
)
BGP: Final = (
    "bgp_lite: announce all routes",
    "bgp_lite: withdraw all routes",
    "bgp_lite: announce and withdraw one by one",
    "bgp_lite: decode the UPDATEs",
)
GROUPS: Final = (
    Group(MEMBERLIST, "members", 300, in_own_process(measure_memberlist)),
    Group(BGP, "routes", 1000, in_own_process(measure_bgp)),
    Group(("memberlist decode", "bgp_lite decode"), "packets", 2000, measure_decoders),
)
