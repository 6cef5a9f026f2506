"""Tests that the library refuses a wrong argument in the call that has it, not later in a running session.

`rib(method, ...)` and `config(field=...)` return a call of `AdjRibOut` or `PeerConfig` for later.  In an
expected text, `...` stands for any text.  `OUR_CONFIG` is a valid `PeerConfig`.  `AdjRibOut` has the routes
for one peer.  `Path` has a route's attributes, and takes communities and large communities first.  A `Prefix`
has its family and its NLRI: a length byte, then the address.
"""

from __future__ import annotations

import pydoc
import random
from collections.abc import Callable
from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Any

import pytest
import trio

import bgp_lite
from bgp_lite import (
    Cease,
    Driver,
    Family,
    Listener,
    Path,
    PeerConfig,
    Prefix,
    Session,
    UsageError,
    parse_community,
    parse_prefix,
)
from bgp_lite.adj_rib_out import AdjRibOut, Export, SessionEncoding
from bgp_lite.bfd.driver import Driver as BfdDriver
from bgp_lite.bfd.driver import Peer
from bgp_lite.bfd.session import Profile
from bgp_lite.wire.attributes import AsNumbers
from tests.bgp_lite.simulated_router import OUR_CONFIG, ROUTER_OPEN, Router

PREFIX_4, PREFIX_6 = parse_prefix("192.0.2.9"), parse_prefix("2001:db8::9")
HOP_4, HOP_6 = ip_address("192.0.2.2").packed, ip_address("2001:db8::2").packed
MANY = tuple(range(255))  # 255 communities and 255 large ones need 4080 of the 4096 bytes of a message
RNG = random.Random(1)


def rib(method: str, *arguments: Any) -> Callable[[], object]:
    return lambda: getattr(AdjRibOut(), method)(*arguments)


def config(**settings: Any) -> Callable[[], object]:
    return lambda: replace(OUR_CONFIG, **settings)


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (rib("announce", "192.0.2.9/32", Path()), "'192.0.2.9/32' is not a Prefix; parse_prefix"),
        (rib("announce", PREFIX_4, None), "None is not a Path"),
        (rib("announce", PREFIX_4, (64500 << 16,)), "is not a Path"),  # bare communities
        (
            rib("announce", PREFIX_6, Path(next_hop=HOP_4)),
            "2001:db8::9/128: an IPv6 route cannot have an IPv4",
        ),
        (rib("announce", PREFIX_4, Path(MANY, tuple((1, 2, n) for n in MANY))), "do not fit into a message"),
        (rib("withdraw", "192.0.2.9"), "'192.0.2.9' is not a Prefix"),
        (rib("replace", {"192.0.2.9": Path()}), "'192.0.2.9' is not a Prefix"),
        (rib("replace", {PREFIX_4: Path(), PREFIX_6: "x"}), "'x' is not a Path"),
        (rib("replace", {PREFIX_6: Path(next_hop=HOP_4)}), "an IPv6 route cannot have an IPv4"),
        (rib("replace", {PREFIX_4: Path(MANY, tuple((1, 2, n) for n in MANY))}), "do not fit into a message"),
        (rib("replace", [PREFIX_4]), "list is not a mapping"),
        (rib("announce", Prefix(Family.IPV4, "192.0.2.0/24"), Path()), "is not a valid Prefix"),  # type: ignore[arg-type]
        (rib("announce", Prefix(4, b"\x18\xc0\0\2"), Path()), "is not a valid Prefix"),  # type: ignore[arg-type]
        (rib("withdraw", Prefix(Family.IPV4, HOP_4)), "is not a valid Prefix"),  # no length byte
        (rib("replace", {PREFIX_4: Path(), Prefix(Family.IPV4, HOP_4): Path()}), "is not a valid Prefix"),
        (rib("replace", {Prefix(Family.IPV4, "192.0.2.0/24"): Path()}), "is not a valid Prefix"),  # type: ignore[arg-type]
        (rib("replace", {Prefix(Family.IPV4, b""): Path()}), "is not a valid Prefix"),
        (lambda: parse_prefix(3232235521), "is not a text"),  # type: ignore[arg-type]
        (lambda: parse_prefix("192.0.2.9\0"), "is not an IP address"),
        (lambda: parse_community(100), "is not a text"),  # type: ignore[arg-type]
        (lambda: Path(communities=("64500:100",)), "communities: ('64500:100',) must be ...parse_community"),
        (lambda: Path(communities="64500:100"), "communities: "),
        (lambda: Path(communities=100), "communities: 100 must be"),
        (lambda: Path(communities=(2**32,)), "communities: "),
        (lambda: Path(large_communities=(1, 2, 3)), "large_communities: "),  # must be a tuple of triples
        (lambda: Path(large_communities=((1, 2),)), "large_communities: "),
        (lambda: Path(next_hop="router"), "next_hop: 'router' is not an IP address"),
        (lambda: Path(next_hop=b"192.0.2.2"), "next_hop: ... must have 4, 16 or 32 bytes"),
        (lambda: Path(local_pref="100"), "local_pref: '100' is not a number"),
        (lambda: Path(local_pref=-1), "local_pref: -1 is not"),
        (lambda: Path(prepend=255), "prepend: 255 is not"),  # an AS_PATH segment would need 256
        (lambda: Path(prepend=1.0), "prepend: 1.0 is not"),
        (lambda: Path().with_communities("no-export"), "communities: "),
        (config(peer=1), "peer: must be a text, not int"),
        (config(peer="0.0.0.0"), "peer: 0.0.0.0 cannot be the address of a router"),
        (config(peer="ff02::1%eth0"), "peer: ff02::1%eth0 cannot be"),
        (config(peer="fe80::1%"), "peer: '' is not the name of an interface"),  # the name after % is empty
        (config(device="a b"), "device: 'a b' is not the name"),
        (config(device="a\0b"), "device: "),
        (config(device="ä" * 8), "device: "),  # 16 bytes, one too many
        (config(local_as="64500"), "local_as: must be a number, not str"),
        (config(peer_as="64501"), "peer_as: '64501' must be a number, 'internal' or 'external'"),
        (config(peer_as=None), "peer_as: must be a number, not NoneType"),
        (config(port="179"), "port: must be a number, not str"),
        (config(hold_time=9.5), "hold_time: must be a number of whole seconds, not float"),
        (config(restart_time=60.0), "restart_time: must be"),
        (config(multihop="no"), "multihop: must be True or False"),
        (config(families=["ipv4"]), "families...use Family.IPV4"),
        (config(families=Family.IPV4), "families: must be a set of Family"),
        (config(next_hops={Family.IPV4: 1}), "next_hops: IPV4: 1 is not an IP address"),
        (config(next_hops={Family.IPV6: HOP_4}), "next_hops: IPv6 routes cannot have an IPv4 next hop"),
        (config(next_hops={"ipv4": HOP_4}), "next_hops...use Family.IPV4"),
        (config(password="secret"), "password: must be bytes, such as text.encode(), not str"),
        (config(hostname=b"node"), "hostname: must be a text, not bytes"),
        (config(hostname="\udc80"), "hostname: "),
        (lambda: Session("192.0.2.1", rng=RNG), "str is not a PeerConfig"),  # type: ignore[arg-type]
        (lambda: Session(OUR_CONFIG, rng=RNG).change(None), "NoneType is not a PeerConfig"),  # type: ignore[arg-type]
        (lambda: Session(OUR_CONFIG, rng=RNG).stop(0, "maintenance"), "'maintenance' is not a Cease"),  # type: ignore[arg-type]
        (lambda: Session(OUR_CONFIG, rng=RNG).stop(0, Cease.ADMIN_SHUTDOWN, b"bye"), "text: b'bye'"),  # type: ignore[arg-type]
        (lambda: Driver(OUR_CONFIG), "PeerConfig is not a Session"),  # type: ignore[arg-type]
        (lambda: Driver(Session(OUR_CONFIG, rng=RNG), synced=True), "synced: True is not a function"),  # type: ignore[arg-type]
        (lambda: Listener(port="179"), "port: '179' is not in"),  # type: ignore[arg-type]
        (lambda: Listener(port=70000), "port: 70000 is not in"),
        (lambda: Profile(detect_multiplier=3.5), "detect_multiplier: 3.5"),  # type: ignore[arg-type]
        (lambda: Profile(transmit_interval="300"), "transmit_interval: '300'"),  # type: ignore[arg-type]
        (lambda: Peer("router"), "address: 'router' is not the text of an IP address"),
        (lambda: Peer("192.0.2.1", local="eth0"), "local: 'eth0' is not the text of an IP address"),
    ],
)
def test_a_mistake_is_refused_at_once(call: Callable[[], object], error: str) -> None:
    with pytest.raises(UsageError) as refused:
        call()
    assert all(part in str(refused.value) for part in error.split("...")), refused.value


async def test_drivers_and_listeners_refuse_wrong_arguments() -> None:
    driver = Driver(Session(OUR_CONFIG, rng=RNG))
    with pytest.raises(UsageError, match="'maintenance' is not a Cease"):
        await driver.stop("maintenance", graceful=1)  # type: ignore[arg-type]
    with pytest.raises(UsageError, match="graceful: '1' is not a number"):
        await driver.stop(None, graceful="1")  # type: ignore[arg-type]
    with pytest.raises(UsageError, match="timeout: nan is not a number"):
        await driver.wait_sent(float("nan"))
    with pytest.raises(UsageError, match="changed: an async function would never run"):
        Driver(Session(OUR_CONFIG, rng=RNG), driver.wait_sent)  # in the place of the callback `changed`
    with pytest.raises(UsageError, match="changed: None is not a function"):
        BfdDriver(rng=RNG).add(Peer("127.0.0.1"), Profile(), None)  # type: ignore[arg-type]
    unnumbered = PeerConfig(interface="eth0", local_as=1, peer_as=2, router_id="10.0.0.1")
    listener = Listener(port=0, address="127.0.0.1")
    with pytest.raises(UsageError, match="eth0 has no address"):
        listener.add(Driver(Session(unnumbered, rng=RNG)))  # a listener finds a session by the peer's address
    listener.close()
    await trio.lowlevel.checkpoint()


def test_lists_and_sets_are_accepted_for_tuples() -> None:
    path = Path(communities=[3, 1, 3], large_communities={(1, 2, 3)})  # type: ignore[arg-type]
    assert path == Path((1, 3), ((1, 2, 3),))  # sorted, and without duplicates
    assert replace(OUR_CONFIG, families=[Family.IPV6]).families == {Family.IPV6}  # type: ignore[arg-type]


def test_the_longest_path_fits_into_a_message() -> None:
    table = AdjRibOut()
    table.session_up([])  # no families, so no End-of-RIB follows the UPDATE
    # Nearly the largest attributes that are allowed.  `export` adds the community GRACEFUL_SHUTDOWN, and a
    # router with 2-octet AS numbers gets the AS path twice.
    path = Path(MANY, tuple((1, 2, n) for n in range(150)), prepend=190, next_hop=HOP_6 * 2)
    table.announce(PREFIX_6, path)
    table.export(Export.LAST_RESORT)
    old_router = AsNumbers(2**31, 65000, four_octet_as=False)  # our AS, and that of the router
    # `{}`: the session needs no next hops, because the path has one (global and link-local, 32 bytes).
    (update,) = table.messages(SessionEncoding(old_router, {}, frozenset(Family)))
    assert 4000 < len(update) <= 4096


def test_a_next_hop_that_the_router_cannot_read_is_reported() -> None:
    router = Router()
    router.session.rib.announce(PREFIX_4, Path(next_hop=HOP_6))
    theirs = replace(ROUTER_OPEN.capabilities, extended_next_hop=False)
    router.establish(replace(ROUTER_OPEN, capabilities=theirs))
    # `Router` plays the peer.  Nothing is left to send, and `withheld` says why the route was not sent.
    assert router.session.synced
    assert not router.session.rib.sent
    assert "their next hop is an IPv6 address" in router.session.withheld()


def test_the_package_lists_its_names() -> None:
    assert {"Driver", "PeerConfig", "parse_prefix"} <= set(dir(bgp_lite))
    text = pydoc.plain(pydoc.render_doc(bgp_lite))
    assert "class PeerConfig(" in text
    assert "parse_prefix(text: " in text


def test_an_address_is_a_text_or_an_object() -> None:
    one, two = ip_address("192.0.2.1"), ip_address("192.0.2.2")
    texts = replace(
        OUR_CONFIG, peer=str(one), source=str(two), router_id=str(two), next_hops={Family.IPV4: str(two)}
    )
    assert texts == replace(OUR_CONFIG, peer=one, source=two, router_id=two, next_hops={Family.IPV4: two})
    assert texts.next_hops == {Family.IPV4: HOP_4}
    assert Path(next_hop=two) == Path(next_hop=str(two)) == Path(next_hop=HOP_4)
    assert Peer(one, two) == Peer(str(one), str(two))
    driver = Driver(Session(OUR_CONFIG, rng=RNG))
    for prefix in (ip_address("192.0.2.9"), ip_network("2001:db8::9/128"), PREFIX_4):
        driver.announce(prefix)
    assert driver.session.rib.wanted.keys() == {PREFIX_4, PREFIX_6}  # `wanted`: the routes to announce


def test_a_path_takes_each_result_of_parse_community() -> None:
    path = Path(communities=map(parse_community, ("0:7", "large:1:2:3")))
    assert (path.communities, path.large_communities) == ((7,), ((1, 2, 3),))
