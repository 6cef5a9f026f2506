"""Metadata of Crier's speakers, of other programs, and invalid metadata.

Each speaker publishes `MemberMetadata` by gossip, as a prefix of 7 bytes and a MessagePack array.  The first
fields are its MAC addresses, `unable` (the IDs of the networks on which no interface works), and IP
addresses.  `follows_placement` says that it obeys the controller's choice of nodes, which MetalLB does not.
An *away* node works without its speaker.  `abilities` are flags for protocol features.
"""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane.l2.links import Link
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.metadata import (
    MAX_MACS,
    MAX_SIZE,
    MAX_UNABLE,
    BadMetadata,
    MemberMetadata,
)
from speaker.ipc.availability import Availability
from speaker.ipc.messages import MedBid

METADATA = st.builds(
    MemberMetadata,
    st.lists(st.binary(min_size=6, max_size=6), max_size=MAX_MACS).map(tuple),
    st.lists(st.integers(0, (1 << 32) - 1), max_size=MAX_UNABLE).map(tuple),
    ranks=st.lists(st.tuples(st.integers(0, (1 << 32) - 1), st.integers(1, 99)), max_size=4).map(tuple),
    follows_placement=st.booleans(),
)


@given(METADATA)
def test_metadata_survives_encoding_and_fits_the_limit(metadata: MemberMetadata) -> None:
    encoded = member_metadata.encode(metadata)
    assert len(encoded) <= MAX_SIZE
    assert member_metadata.decode(encoded) == metadata


@pytest.mark.parametrize(("failing", "working"), [(0, 9), (5, 200), (MAX_UNABLE, 0), (100, 0), (200, 10)])
def test_all_members_learn_which_vips_lose_their_interfaces(failing: int, working: int) -> None:
    """One interface can have hundreds of VLANs, each with VIPs of its own.

    If more than `MAX_UNABLE` networks fail, the list names those that work.
    """
    network_ids = set(range(failing + working))
    metadata = MemberMetadata(
        (b"123456",) * MAX_MACS, member_metadata.list_unable(set(range(failing)), network_ids)
    )
    read = member_metadata.decode(member_metadata.encode(metadata))
    available = Availability(unable={"a": frozenset(read.unable)})
    assert {each for each in network_ids if not available.has_interface("a", each)} == set(range(failing))


def test_metadata_of_other_programs_counts_as_empty() -> None:
    for meta in (None, b"", b"{}", b"\x80"):
        assert member_metadata.decode(meta) == MemberMetadata()
        assert not member_metadata.decode(meta).follows_placement


@given(st.binary(max_size=600), st.booleans())
def test_any_input_is_decoded_or_raises_bad_metadata(encoded: bytes, ours: bool) -> None:
    with contextlib.suppress(BadMetadata):
        member_metadata.decode(member_metadata.encode(MemberMetadata())[:7] + encoded if ours else encoded)


def test_metadata_beyond_its_bounds_is_refused() -> None:
    for bad in (
        MemberMetadata((b"12345",)),  # too short for a MAC address
        MemberMetadata((b"123456",) * 17),  # at most 16
        MemberMetadata((), (1,) * 65),  # at most 64
        MemberMetadata((), (-1,)),
        MemberMetadata(ranks=((1, 0),)),  # (hash of a VIP, rank), with ranks from 1
        MemberMetadata(ranks=((1, 1),) * 33),  # at most 32
    ):
        with pytest.raises(BadMetadata):
            member_metadata.decode(member_metadata.encode(bad))
    with pytest.raises(BadMetadata, match="at most"):
        member_metadata.decode(member_metadata.encode(MemberMetadata()) + bytes(MAX_SIZE))


def test_unreadable_metadata_of_a_later_version_do_not_change_the_election() -> None:
    newer = member_metadata.encode(MemberMetadata()) + b"?"
    with pytest.raises(BadMetadata):
        member_metadata.decode(newer)
    assert member_metadata.decode_or_default(newer).follows_placement  # or all would elect as MetalLB does
    assert not member_metadata.decode_or_default(b"").follows_placement, "a speaker of MetalLB"


EIGHT_FIELDS = (
    b"\xc1crier\x01\x98\x91\xc4\x06\x02\xc7\x1e\x07\x00\x0b\x90\x91\xc4\x04\n\x00\x00\x01\xc2\x90\x90\xc3\x90"
)
"""The first eight fields of a speaker's metadata."""


def test_only_metadata_with_the_prefix_is_crier_s() -> None:
    assert member_metadata.is_crier(member_metadata.encode(MemberMetadata()))
    assert not any(map(member_metadata.is_crier, (None, b"", b"\x92")))


def test_fields_of_later_versions_are_ignored() -> None:
    # Append the abilities (7), four empty fields, `bid` with an extra element, no `vlans`, `start_id`,
    # `started_at`, `profile`, `boot_id`, `interruptions`, and a new field.
    longer = bytearray(
        EIGHT_FIELDS
        + b"\x07\x90\x90\x90\x00"
        + b"\x97\x01\x02\xc3\x00\xc2\x90\x09"
        + b"\x90\x05\x06\x08\x09\x90\x81\x01\x02"
    )
    start = len(b"\xc1crier\x01")
    longer[start : start + 1] = b"\xdc\x00\x15"  # an array of 21
    read = member_metadata.decode(bytes(longer))
    assert (read.macs, read.abilities) == ((b"\x02\xc7\x1e\x07\x00\x0b",), 7)
    assert read.bid == MedBid(1, 2, is_sent=True)


@pytest.mark.parametrize(
    ("macs", "unable", "missing", "shortened"),
    [
        (1, 0, 1, set()),
        (8, 0, 1, {"vlans"}),
        (16, 0, 32, {"vlans", "addresses"}),
        (16, 64, 32, {"vlans", "addresses", "missing"}),
    ],
)
def test_overlong_metadata_loses_the_least_important_lists_first(macs, unable, missing, shortened):
    full = MemberMetadata(
        macs=(b"123456",) * macs,
        addresses=(bytes(16),) * macs,
        vlans=((bytes(16), b"123456"),) * (2 * macs if macs < MAX_MACS else macs),
        unable=(1 << 31,) * unable,
        missing=(1 << 31,) * missing,
    )
    read = member_metadata.decode(member_metadata.encode(full))
    assert {
        name for name in full.__struct_fields__ if getattr(read, name) != getattr(full, name)
    } == shortened


def test_the_last_mac_addresses_give_way_to_failed_networks_and_ranks() -> None:
    full = MemberMetadata((b"123456",) * MAX_MACS, (1 << 31,) * MAX_UNABLE, ranks=((1 << 31, 1),) * 16)
    read = member_metadata.decode(member_metadata.encode(full))
    assert (read.unable, read.ranks) == (full.unable, full.ranks)
    assert 0 < len(read.macs) < MAX_MACS


def test_the_ports_of_a_bond_are_listed_last_and_replace_no_interface() -> None:
    bond = Link(1, "bond0", b"bond-0", True, True, True, b"link-local", ports=(b"port-1", b"port-2"))
    other = Link(2, "eth2", b"port-2", True, True, True, b"link-local")
    macs = member_metadata.list_macs([bond, other], {"bond0": b"IPv4"})
    assert list(macs.items()) == [(b"bond-0", b"IPv4"), (b"port-2", b"link-local"), (b"port-1", b"IPv4")]
