"""Tests how BGPPeers, BGPAdvertisements, BFDProfiles and Communities are decoded and validated.

A `read_...` function returns objects and errors; `strict` and `read_attached` raise ConfigError for these.  A
missing or unusable object that a peer refers to is no error, but a message in its `waiting`.  The further
arguments of `read_bgp_peers` are the BFD profiles and the Secrets by name (None: this program reads no
Secrets).  Those of `read_attached` are the pools, the community aliases and the nodes' labels.  A keepalive
time of None means a third of the negotiated hold time.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from fractions import Fraction
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from crier.kube.model.bfdprofile import BfdProfile, BfdProfileObject, read_bfd_profiles
from crier.kube.model.bgpadvertisement import BgpAdvertisement, BgpAdvertisementObject
from crier.kube.model.bgppeer import BASIC_AUTH, BgpPeer, BgpPeerObject, read_bgp_peers
from crier.kube.model.community import (
    CommunityObject,
    CommunityValue,
    parse_community_value,
    read_communities,
)
from crier.kube.model.errors import DecodeError
from crier.kube.model.pool import Pool, PoolObject, read_pools
from crier.kube.model.secret import Secret
from crier.ops.settings.duration import parse_duration
from tests.tools.strict import ConfigError, read_attached, strict

GOOD_PEER = {"myASN": 64500, "peerASN": 64501, "peerAddress": "192.0.2.1"}
NODES = {"a": {"rack": "1"}, "b": {"rack": "2"}}


def encode(name: str, spec: Any) -> bytes:
    return json.dumps({"metadata": {"name": name, "namespace": "lb"}, "spec": spec}).encode()


def peer(secrets: dict[str, Secret] | None = None, **spec: Any) -> BgpPeer:
    source = BgpPeerObject.decode(encode("p", {**GOOD_PEER, **spec}))
    (found,) = strict(read_bgp_peers([source], {"fast": BfdProfile(name="fast")}, secrets or {}))
    return found


def pools(*addresses: str) -> tuple[Pool, ...]:
    return strict(read_pools([PoolObject.decode(encode("pool", {"addresses": addresses}))]))


def ads(
    *specs: dict[str, Any], of: tuple[Pool, ...] = (), aliases: dict[str, CommunityValue] | None = None
) -> tuple[BgpAdvertisement, ...]:
    objects = [BgpAdvertisementObject.decode(encode(f"ad{n}", spec)) for n, spec in enumerate(specs)]
    return read_attached(objects, of, aliases or {}, NODES)


DECODERS: list[Callable[[bytes], object]] = [
    BgpPeerObject.decode,
    BgpAdvertisementObject.decode,
    BfdProfileObject.decode,
    CommunityObject.decode,
]
VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.text(max_size=5)
    | st.sampled_from(["1s", "1:2", "192.0.2.1"]),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(st.sampled_from(["name", "value", "matchLabels", "key"]), inner, max_size=2)
    ),
    max_leaves=6,
)
FIELDS = st.sampled_from([
    "myASN", "peerASN", "dynamicASN", "localASN", "peerAddress", "peerPort", "holdTime",
    "keepaliveTime", "connectTime", "routerID", "nodeSelectors", "password", "passwordSecret",
    "communities", "aggregationLength", "localPref", "peers", "detectMultiplier"
])  # fmt: skip


@pytest.mark.parametrize("decode", DECODERS)
@given(data=st.dictionaries(FIELDS, VALUES).map(lambda spec: encode("x", spec)) | st.binary(max_size=50))
@example(b"[" * 100_000)
def test_any_bytes_give_an_object_or_a_known_error(decode: Callable[[bytes], object], data: bytes) -> None:
    with suppress(DecodeError, ConfigError):
        match decode(data):
            case BgpPeerObject() as thing:
                strict(read_bgp_peers([thing], {}, {}))
            case BgpAdvertisementObject() as thing:
                read_attached([thing], pools("192.0.2.0/24"), {}, NODES)
            case BfdProfileObject() as thing:
                strict(read_bfd_profiles([thing]))
            case CommunityObject() as thing:
                strict(read_communities([thing]))


# -- BGPPeer


def test_defaults_of_a_peer() -> None:
    bgp_peer = peer()
    assert (bgp_peer.asn, bgp_peer.peer_asn, bgp_peer.port) == (64500, 64501, 179)
    assert (bgp_peer.hold_time, bgp_peer.keepalive_time, bgp_peer.connect_time) == (90, None, None)
    assert (bgp_peer.versions, bgp_peer.waiting) == (frozenset({4}), ())  # routes of the address's family


def test_all_fields_of_a_peer() -> None:
    bgp_peer = peer(
        peerASN=0, dynamicASN="external", localASN=65000, holdTime="30.9s", keepaliveTime="10s",
        connectTime="1m5s", routerID="10.0.0.1", bfdProfile="fast", dualStackAddressFamily=True,
    )  # fmt: skip
    assert (bgp_peer.asn, bgp_peer.peer_asn) == (65000, "external")  # localASN replaces myASN
    assert (bgp_peer.hold_time, bgp_peer.keepalive_time, bgp_peer.connect_time) == (30, 10, 65)
    assert str(bgp_peer.router_id) == "10.0.0.1"
    assert bgp_peer.bfd == BfdProfile(name="fast")
    assert bgp_peer.versions == {4, 6}


@pytest.mark.parametrize(
    ("spec", "timers"),
    [
        ({"keepaliveTime": "5s"}, (15, 5)),  # the hold time is three times as long
        ({"holdTime": "0s"}, (0, None)),
        ({"holdTime": "3s", "keepaliveTime": "3s"}, (3, 3)),
        ({"holdTime": "0s", "keepaliveTime": "0s"}, (0, None)),
    ],
)
def test_a_missing_timer_follows_from_the_other(spec: dict[str, Any], timers: tuple[int, int | None]) -> None:
    bgp_peer = peer(**spec)
    assert (bgp_peer.hold_time, bgp_peer.keepalive_time) == timers


def test_all_errors_are_reported_without_the_password() -> None:
    with pytest.raises(ConfigError) as caught:
        peer(myASN=0, holdTime="1s", routerID="x", password="s3cret" * 20)
    assert len(caught.value.problems) == 4  # a hold time needs 3 s, and a password has at most 80 bytes
    assert "s3cret" not in str(caught.value)
    assert "s3cret" not in repr(peer(password="s3cret"))
    assert "s3cret" not in repr(BgpPeerObject.decode(encode("p", {**GOOD_PEER, "password": "s3cret"})))


def secret(kind: str = BASIC_AUTH, **data: bytes) -> dict[str, Secret]:
    return {"lb/s": Secret(namespace="lb", name="s", type=kind, data=data)}


@pytest.mark.parametrize("end", ["", "\n", "\r\n"])
def test_a_password_from_a_file_ends_before_the_line_break(end: str) -> None:
    secret = Secret(namespace="lb", name="s", type=BASIC_AUTH, data={"password": f"secret{end}".encode()})
    assert peer({"lb/s": secret}, passwordSecret={"name": "s"}).password == b"secret"
    assert peer(password=f"secret{end}").password == b"secret"


def test_a_peer_waits_for_missing_objects() -> None:
    bgp_peer = peer(bfdProfile="slow", passwordSecret={"name": "s"})
    assert bgp_peer.waiting == (
        "peer p referencing non existing bfd profile slow: until it exists, BFD uses the default values",
        (
            'parsing peer p secret ref not found for peer config "lb"/"p"\n'
            "failed to parse peer p password secret: there is no Secret 's'"
        ),
    )


def test_a_password_from_a_secret() -> None:
    bgp_peer = peer(secret(password=b"key"), passwordSecret={"name": "s"})
    assert (bgp_peer.password, bgp_peer.waiting) == (b"key", ())


def test_a_secret_that_another_program_reads_may_be_missing_here() -> None:
    source = BgpPeerObject.decode(encode("p", {**GOOD_PEER, "passwordSecret": {"name": "s"}}))
    (found,) = strict(read_bgp_peers([source], {}, None))
    assert (found.password, found.password_secret, found.waiting) == (None, "s", ())


def test_an_empty_password_is_no_password() -> None:
    assert peer(password="").password is None
    bgp_peer = peer(secret(password=b""), passwordSecret={"name": "s"})
    assert (bgp_peer.password, bgp_peer.waiting) == (None, ())


@pytest.mark.parametrize(
    ("secrets", "fault"),
    [
        (
            secret("Opaque", password=b"k"),
            (
                'parsing peer p secret type mismatch on "lb"/"s", '
                'type "kubernetes.io/basic-auth" is expected \nfailed to parse peer p password secret'
            ),
        ),
        (
            secret(username=b"u"),
            (
                'parsing peer p password not specified in the secret "lb"/"s"\n'
                "failed to parse peer p password secret"
            ),
        ),
        (secret(password=b"x" * 81), "p: spec.passwordSecret: secret 's': a password has at most 80 bytes"),
    ],
)
def test_an_unusable_secret_affects_only_its_peer(secrets: dict[str, Secret], fault: str) -> None:
    bgp_peer = peer(secrets, passwordSecret={"name": "s"})
    assert (bgp_peer.password, bgp_peer.waiting) == (None, (fault,))


# -- BGPAdvertisement


def test_a_range_may_be_announced_as_its_largest_network() -> None:
    """The range consists of two /31 and two /30, and a route may not be wider than the largest."""
    of = pools("192.0.2.250-192.0.3.5")
    ads({"aggregationLength": 30}, of=of)
    with pytest.raises(ConfigError, match="prefix 30 in this pool"):
        ads({"aggregationLength": 29}, of=of)


def test_communities_by_value_and_by_alias() -> None:
    (found,) = ads({"communities": ["1:2", "large:1:2:3", "nice", "later"]}, aliases={"nice": 65536 * 9 + 9})
    assert found.communities == {65538, (1, 2, 3), 65536 * 9 + 9}  # A:B is the number 65536 * A + B
    assert found.unknown == ("later",)  # an alias that no Community defines is no error


LOW, HIGH = {"localPref": 1}, {"localPref": 2}
BOTH = ("192.0.2.0/24", "2001:db8::/64")


@pytest.mark.parametrize(
    ("one", "other", "of", "is_valid"),
    [
        (LOW, HIGH, BOTH, False),
        (LOW, LOW, BOTH, True),
        # Another length (default: /32 and /128) gives another route, but only in its own IP family.
        (LOW, {**HIGH, "aggregationLength": 28}, BOTH[:1], True),
        (LOW, {**HIGH, "aggregationLength": 28}, BOTH[1:], False),
        (LOW, {**HIGH, "aggregationLengthV6": 120}, BOTH[1:], True),
        (LOW, {**HIGH, "aggregationLength": 28}, BOTH, False),
        (LOW, {**HIGH, "aggregationLength": 28, "aggregationLengthV6": 120}, BOTH, True),
        ({**LOW, "peers": ["x"]}, {**HIGH, "peers": ["y"]}, BOTH, True),
        ({**LOW, "peers": ["x"]}, {**HIGH, "peers": ["y", "x"]}, BOTH, False),
        ({**LOW, "peers": ["x"]}, HIGH, BOTH, False),  # no list or selector means all
        (
            {**LOW, "nodeSelectors": [{"matchLabels": {"rack": "1"}}]},
            {**HIGH, "nodeSelectors": [{"matchLabels": {"rack": "2"}}]},
            BOTH,
            True,
        ),
        ({**LOW, "nodeSelectors": [{"matchLabels": {"rack": "1"}}]}, HIGH, BOTH, False),
        ({**LOW, "ipAddressPools": ["another"]}, HIGH, BOTH, True),  # the only pool is named "pool"
        # With a service selector, the check waits until a Service is announced.
        ({**LOW, "serviceSelectors": [{"matchLabels": {"a": "b"}}]}, HIGH, BOTH, True),
    ],
)
def test_contradicting_local_preferences(
    one: dict[str, Any], other: dict[str, Any], of: tuple[str, ...], is_valid: bool
) -> None:
    """Two preferences contradict each other if one node would send both to one peer for the same route."""
    if is_valid:
        assert len(ads(one, other, of=pools(*of))) == 2
    else:
        with pytest.raises(ConfigError, match="invalid local preference 2: ad0 has 1"):
            ads(one, other, of=pools(*of))


def test_as_path_prepend_is_at_most_ten_and_must_agree_for_one_route() -> None:
    assert [ad.prepend for ad in ads({"asPathPrepend": 3}, {"asPathPrepend": 3})] == [3, 3]
    with pytest.raises(ConfigError, match=r"spec.asPathPrepend: invalid as path prepend 3: ad0 has 2"):
        ads({"asPathPrepend": 2}, {"asPathPrepend": 3}, of=pools(*BOTH))
    with pytest.raises(ConfigError, match=r"spec.asPathPrepend: 11 is not in 0\.\.10"):
        ads({"asPathPrepend": 11})


# -- BFDProfile, Community, durations


def test_defaults_of_a_bfd_profile() -> None:
    found = strict(read_bfd_profiles([BfdProfileObject.decode(encode("b", {"receiveInterval": 50}))]))
    assert found == {"b": BfdProfile(name="b", receive_interval=50)}


def test_the_bounds_of_a_bfd_profile_are_valid() -> None:
    names = ("receiveInterval", "transmitInterval", "echoInterval", "detectMultiplier", "minimumTtl")
    for values in ((10, 10, 10, 2, 1), (60000, 60000, 60000, 255, 254)):
        strict(
            read_bfd_profiles([BfdProfileObject.decode(encode("b", dict(zip(names, values, strict=True))))])
        )


def test_an_alias_is_defined_only_once() -> None:
    def community(name: str, *pairs: tuple[str, str]) -> CommunityObject:
        aliases = [{"name": alias, "value": value} for alias, value in pairs]
        return CommunityObject.decode(encode(name, {"communities": aliases}))

    first = community("x", ("a", "1:2"))
    valid, invalid = community("y", ("b", "large:1:2:3")), [("a", "1:3"), ("", "1:1"), ("c", "?")]
    assert strict(read_communities([first, valid])) == {"a": 65538, "b": (1, 2, 3)}
    with pytest.raises(ConfigError) as caught:
        strict(read_communities([first, community("y", *invalid)]))
    assert [problem.partition(": spec")[2] for problem in caught.value.problems] == [
        ".communities[0].name: duplicate definition of community 'a'",
        ".communities[1].name: missing community name",
        ".communities[2].value: invalid community format: ?: must be A:B or large:A:B:C",
    ]


@given(st.integers(0, 0xFFFF), st.integers(0, 0xFFFF), st.integers(0, 0xFFFFFFFF))
def test_community_values(a: int, b: int, c: int) -> None:
    assert parse_community_value(f"{a}:{b}") == a * 65536 + b
    assert parse_community_value(f"large:{a}:{b}:{c}") == (a, b, c)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("0", 0),
        ("90s", 90),
        ("1m30s", 90),
        ("1.5h", 5400),
        ("500ms", Fraction(1, 2)),
        ("-2s", -2),
        (".5s", Fraction(1, 2)),
        ("1.s", 1),
    ],
)
def test_durations(text: str, seconds: Fraction) -> None:
    assert parse_duration(text) == seconds


@pytest.mark.parametrize(
    "text", ["", "s", "1", "1 s", "1d", "--1s", "+", "1s1", "9" * 20 + "h", "1" * 65 + "s", "٣s"]
)
def test_malformed_durations(text: str) -> None:
    with pytest.raises(ValueError, match="a duration"):
        parse_duration(text)
