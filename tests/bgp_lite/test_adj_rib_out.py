"""Tests `AdjRibOut`, which turns the wanted routes for one BGP peer into UPDATEs.

`session_up(families)` starts a session, with an end-of-RIB due for each of these families.
`rib.messages(encoding)` yields the UPDATEs for all changes since the last call; if it is closed early, the
rest stays `pending`.  `rib.wanted` has the routes to announce, and `rib.sent` those that the peer has.
`refresh` (at the peer's request) and `resend` send a family's routes again.  A `Path` has a route's
attributes.  `AsNumbers` takes the local and the peer's AS.
"""

from __future__ import annotations

import struct
from dataclasses import replace
from typing import NamedTuple

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from bgp_lite.adj_rib_out import AdjRibOut, Export, SessionEncoding
from bgp_lite.prefix import Family, Prefix, parse_prefix
from bgp_lite.wire.attributes import AsNumbers, Attribute, Path
from bgp_lite.wire.codec import MAX_MESSAGE, Framer, decode
from bgp_lite.wire.messages import Type, Update
from tests.bgp_lite.strategies import paths, prefixes

HOPS = {Family.IPV4: bytes((10, 0, 0, 1)), Family.IPV6: bytes(15) + b"\x01"}
OTHER_HOPS = {Family.IPV4: bytes((10, 0, 0, 2)), Family.IPV6: bytes(15) + b"\x02"}
IPV4_HOP, IPV6_HOP = bytes((10, 9, 0, 2)), bytes.fromhex("fd090000000000000000000000000002")


def encoding(*, internal: bool = False, hops: dict[Family, bytes] = HOPS) -> SessionEncoding:
    as_numbers = AsNumbers(65001, 65001 if internal else 65000, four_octet_as=True)
    return SessionEncoding(as_numbers, hops, frozenset(Family))


def decode_update(message: bytes) -> Update:
    assert len(message) <= MAX_MESSAGE
    framer = Framer()
    framer.feed(message)
    frame = framer.next_frame()
    assert frame is not None
    assert frame[0] is Type.UPDATE
    update = decode(*frame)
    assert isinstance(update, Update)
    return update


class Route(NamedTuple):
    next_hop: bytes
    communities: tuple[int, ...]


def read_route(update: Update) -> Route:
    values = {attribute.type: attribute.value for attribute in update.attributes}
    communities = tuple(each for (each,) in struct.iter_unpack("!I", values.get(Attribute.COMMUNITIES, b"")))
    return Route(update.next_hop or values[Attribute.NEXT_HOP], communities)  # `next_hop`: in MP_REACH


class Peer:
    """A router that stores the routes from received UPDATEs, and in `ended` each end-of-RIB."""

    def __init__(self) -> None:
        self.routes: dict[Prefix, Route] = {}
        self.ended: list[Family] = []

    def receive(self, message: bytes) -> None:
        update = decode_update(message)
        for prefix in update.withdrawn:
            assert prefix in self.routes, "withdrawn twice, or never announced"
            del self.routes[prefix]
        for prefix in update.announced:
            self.routes[prefix] = read_route(update)
        if update.end_of_rib is not None:
            self.ended.append(update.end_of_rib)


pool = st.sampled_from(
    [parse_prefix(f"192.0.2.{n}") for n in range(6)] + [parse_prefix(f"2001:db8::{n}") for n in range(6)]
)
paths_with_next_hop = paths.map(lambda path: replace(path, next_hop=IPV6_HOP))
steps = st.lists(
    st.one_of(
        st.tuples(st.just("announce"), pool, paths | paths_with_next_hop),
        st.tuples(st.just("withdraw"), pool, st.none()),
        st.tuples(st.just("read some"), st.integers(0, 4), st.none()),
        st.tuples(st.just("refresh"), st.sampled_from(Family), st.none()),
        st.tuples(st.just("next hop"), st.sampled_from(Family), st.sampled_from([HOPS, OTHER_HOPS, {}])),
        st.tuples(st.just("new session"), st.none(), st.none()),
    ),
    max_size=40,
)  # fmt: skip
TWO_SENT_ROUTES = [
    ("announce", parse_prefix("192.0.2.1"), Path()),
    ("announce", parse_prefix("192.0.2.2"), Path(next_hop=IPV4_HOP)),
    ("read some", 4, None),
]


@settings(max_examples=300)
@example([*TWO_SENT_ROUTES, ("next hop", Family.IPV4, OTHER_HOPS)])
@example([*TWO_SENT_ROUTES, ("next hop", Family.IPV4, {})])  # the session loses its next hop
@given(steps)
def test_the_peer_ends_with_the_wanted_routes(history: list[tuple[str, object, object]]) -> None:
    rib, peer, hops = AdjRibOut(), Peer(), dict(HOPS)
    rib.session_up(Family)
    for what, subject, value in history:
        match what, subject, value:
            case "announce", Prefix() as prefix, Path() as path:
                rib.announce(prefix, path)
            case "withdraw", Prefix() as prefix, _:
                rib.withdraw(prefix)
            case "read some", int() as count, _:
                batches = rib.messages(encoding(hops=dict(hops)))
                for _, message in zip(range(count), batches, strict=False):
                    peer.receive(message)
                batches.close()  # type: ignore[attr-defined]
            case "refresh", Family() as family, _:
                rib.refresh(family)
            case "next hop", Family() as family, dict() as new:
                hops.pop(family, None)
                hops |= {family: new[family]} if new else {}
                rib.resend(family)
            case _:
                peer = Peer()
                rib.session_up(Family)
    for message in rib.messages(encoding(hops=hops)):
        peer.receive(message)
    assert not rib.pending
    assert peer.routes.keys() == rib.sent.keys()
    # A route can be sent only with a next hop: its own, or else that of the session.
    assert peer.routes == {
        prefix: Route(next_hop, path.communities)
        for prefix, path in rib.wanted.items()
        if (next_hop := path.next_hop or hops.get(prefix.family))
    }
    assert sorted(peer.ended) == sorted(Family), "exactly one end-of-RIB per family"


@given(st.sets(prefixes(Family.IPV4), max_size=3000), paths, st.booleans())
@settings(max_examples=30)
def test_packing_never_exceeds_a_message(wanted: set[Prefix], path: Path, internal: bool) -> None:
    rib, peer = AdjRibOut(), Peer()
    rib.session_up([])
    rib.replace(dict.fromkeys(wanted, path))
    for message in rib.messages(encoding(internal=internal)):
        peer.receive(message)
    assert peer.routes.keys() == wanted


def test_ten_thousand_host_routes_are_thirteen_messages() -> None:
    rib = AdjRibOut()
    rib.session_up([])
    for n in range(10_000):
        rib.announce(parse_prefix(f"10.0.{n >> 8}.{n & 255}"), Path())
    messages = list(rib.messages(encoding()))
    # A /32 takes 5 bytes, so about 810 fit into a message of 4,096 bytes.
    assert len(messages) == 13
    assert sum(map(len, messages)) <= 60_000
    rib.replace({})
    assert len(list(rib.messages(encoding()))) == 13


def test_a_change_and_its_reversal_send_nothing() -> None:
    rib = AdjRibOut()
    rib.session_up([])
    prefix = parse_prefix("192.0.2.1")
    rib.announce(prefix, Path())
    list(rib.messages(encoding()))
    rib.withdraw(prefix)
    rib.announce(prefix, Path())
    assert not rib.pending


def test_a_family_without_next_hop_is_not_announced() -> None:
    rib = AdjRibOut()
    rib.session_up([])
    rib.announce(parse_prefix("2001:db8::1"), Path())
    assert list(rib.messages(encoding(hops={Family.IPV4: IPV4_HOP}))) == []


MARKER = "ff" * 16
# Each case has the AS numbers, the path attributes, the prefixes, and the UPDATE in hex without its marker:
# its length, type 2, no withdrawals, the length of the attributes, the attributes, and the IPv4 prefixes.
GOLDEN = {
    "eBGP, IPv4, communities of both kinds": (
        AsNumbers(65001, 65000, four_octet_as=True),
        # Only iBGP peers get the local preference.
        Path(communities=(65001 << 16 | 7, 0xFFFFFF01), large_communities=((65001, 1, 2),), local_pref=200),
        ["203.0.113.9"],
        (
            "004a 02 0000 002e 40010100 400206 02010000fde9 400304 0a090002 c00808 fde90007ffffff01"
            "c0200c 0000fde90000000100000002 20cb007109"
        ),
    ),
    "iBGP, IPv4: an empty AS path, a local preference": (
        AsNumbers(65000, 65000, four_octet_as=True),
        Path(),  # the local preference is 100 (0x64) by default
        ["203.0.113.0/24", "198.51.100.0/22"],
        "0034 02 0000 0015 40010100 400200 400304 0a090002 400504 00000064 18cb0071 16c63364",
    ),
    "a peer with 2-octet AS numbers: AS_TRANS, and the real number beside it": (
        AsNumbers(4200000001, 65000, four_octet_as=False),
        Path(),
        ["203.0.113.9"],
        "0037 02 0000 001b 40010100 400204 02015ba0 400304 0a090002 c01106 0201fa56ea01 20cb007109",
    ),
    "a longer AS path": (
        AsNumbers(65001, 65000, four_octet_as=True),
        Path(prepend=2),  # the own AS number two more times
        ["203.0.113.9"],
        "0038 02 0000 001c 40010100 40020e 0203 0000fde90000fde90000fde9 400304 0a090002 20cb007109",
    ),
    "a longer AS path for a peer with 2-octet AS numbers": (
        AsNumbers(4200000001, 65000, four_octet_as=False),
        Path(prepend=1),
        ["203.0.113.9"],
        (
            "003d 02 0000 0021 40010100 400206 02025ba05ba0 400304 0a090002 c0110a 0202fa56ea01fa56ea01"
            "20cb007109"
        ),
    ),
    "eBGP, IPv6: MP_REACH first, no NEXT_HOP": (
        AsNumbers(65001, 65000, four_octet_as=True),
        Path(),
        ["2001:db8::9"],
        (
            "004d 02 0000 0036 800e26 0002 01 10 fd090000000000000000000000000002 00"
            "80 20010db8000000000000000000000009 40010100 400206 02010000fde9"
        ),
    ),
    "IPv4 by way of IPv6 (RFC 8950)": (
        AsNumbers(65001, 65000, four_octet_as=True),
        Path(next_hop=IPV6_HOP),
        ["203.0.113.9"],
        (
            "0041 02 0000 002a 800e1a 0001 01 10 fd090000000000000000000000000002 00 20cb007109"
            "40010100 400206 02010000fde9"
        ),
    ),
}


@pytest.mark.parametrize("name", GOLDEN)
def test_updates_have_the_expected_bytes(name: str) -> None:
    as_numbers, path, prefixes_, text = GOLDEN[name]
    rib = AdjRibOut()
    rib.session_up([])
    rib.replace({parse_prefix(each): path for each in prefixes_})
    hops = {Family.IPV4: IPV4_HOP, Family.IPV6: IPV6_HOP}
    (message,) = rib.messages(SessionEncoding(as_numbers, hops, frozenset(Family)))
    assert message.hex() == MARKER + text.replace(" ", "")


def test_withdrawals_have_the_expected_bytes() -> None:
    rib = AdjRibOut()
    rib.session_up([])
    rib.replace({parse_prefix(each): Path() for each in ("203.0.113.9", "2001:db8::9")})
    list(rib.messages(encoding()))
    rib.replace({})
    assert [message.hex() for message in rib.messages(encoding())] == [  # IPv6 needs MP_UNREACH (800f)
        MARKER + "001c0200 0520cb007109 0000".replace(" ", ""),
        MARKER + "002e 02 0000 0017 800f14 0002 01 80 20010db8000000000000000000000009".replace(" ", ""),
    ]


def test_draining_asks_the_peer_to_prefer_other_paths() -> None:
    """The community 65535:0 is added, and the local preference is 0 (RFC 8326)."""
    rib = AdjRibOut()
    rib.session_up([])
    rib.announce(parse_prefix("203.0.113.9"), Path(communities=(7,), local_pref=150))
    list(rib.messages(encoding(internal=True)))
    rib.export(Export.LAST_RESORT)
    (update,) = [decode_update(message) for message in rib.messages(encoding(internal=True))]
    values = {attribute.type: attribute.value for attribute in update.attributes}
    assert values[Attribute.COMMUNITIES].hex() == "00000007ffff0000"
    assert values[Attribute.LOCAL_PREF] == bytes(4)
