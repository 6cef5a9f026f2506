"""Decoding and validation of the desired state.

An *entry* is a `Vip`: (address, Services, candidates), where the candidates are the nodes that may own it.
`tiers` has the sizes of the groups of equally good candidates, and `network_id` identifies the VIP's LAN.
`decode` is a generator that pauses after each batch.

The compact form is `GroupedVips`: (all nodes, groups, VIPs).  A `NodeGroup` is (tiers as sets of nodes,
interfaces, network ID).  A `GroupedVip` is (address, Services, index of its group, address whose hash orders
the nodes, preferred node, only these nodes, not these nodes).  `list_vips` expands it without a cache.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from speaker.dataplane import desired_state as desired_state_decoder
from speaker.dataplane.desired_state import BATCH_SIZE, DecodedState, DesiredStateDecoder
from speaker.ipc import messages as module
from speaker.ipc.candidates import list_vips
from speaker.ipc.messages import (
    HEADER,
    DataPlaneHealth,
    DesiredState,
    GroupedVip,
    GroupedVips,
    LazyDesiredState,
    MessageError,
    NodeGroup,
    Seeds,
    Vip,
    decode_from_controlplane,
    encode,
)

HEALTH = DataPlaneHealth(1.0, 0.0, 0.0, 0, 0)  # any message in the wrong direction


def one_vip(**vip: object) -> DesiredState:
    fields: dict[str, object] = {"address": "192.0.2.1", "services": ("n/s",), "candidates": ("a",), **vip}
    return DesiredState(1, (Vip(**fields),))  # type: ignore[arg-type]


def encoded(message: DesiredState) -> LazyDesiredState:
    """Return the message as the data plane receives it: without its length, and its VIPs still encoded."""
    made = decode_from_controlplane(encode(message)[HEADER:])
    assert isinstance(made, LazyDesiredState)
    return made


def decode_state(message: DesiredState, by: DesiredStateDecoder | None = None) -> DecodedState:
    state = DecodedState()
    for _ in (by or DesiredStateDecoder("a")).decode(encoded(message), state):
        pass
    return state


def test_the_decoded_state_has_all_entries_addresses_and_network_ids() -> None:
    both = (
        *one_vip().vips,
        *one_vip(candidates=("b",), interfaces=("eth1",), network_id=7).vips,
    )
    sixth = one_vip(address="2001:db8::1", network_id=9, interfaces=("eth0",)).vips
    more = one_vip(address="192.0.2.2").vips
    state = decode_state(DesiredState(1, (*both, *sixth, *more)))
    assert state.entries == {"192.0.2.1": both, "2001:db8::1": sixth, "192.0.2.2": more}
    assert set(state.vip_text_by_bytes.values()) == state.entries.keys()
    # For each network ID (by default 0) and address length in bytes, the first entry in which node a is a
    # candidate.  The entry with the ID 7 has only b.
    assert state.network_ids == {0: {4: both[0]}, 9: {16: sixth[0]}}, "of 7 we are no candidate"


@pytest.mark.parametrize(
    ("message", "why"),
    [
        (one_vip(address="192.0.2.256"), "is not an IP address"),
        (one_vip(address="eth0"), "is not an IP address"),
        (one_vip(address="fe80::1%eth0"), "is not an IP address"),
        (one_vip(address=""), "is not an IP address"),
        (
            DesiredState(1, (*one_vip(address="::1").vips, *one_vip(address="0::1").vips)),
            "are the same address",
        ),
        (one_vip(candidates=("",)), "a name of 0 characters"),  # a name has 1 to 255
        (one_vip(candidates=("x" * 256,)), "a name of 256 characters"),
        (one_vip(interfaces=("x" * 256,)), "a name of 256 characters"),
        (one_vip(candidates=("a",) * 20000), "20000 candidates"),  # the limit is 16384
        (one_vip(tiers=(1, 0)), "a tier without candidates"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_invalid_entry_is_named_in_the_error(message: DesiredState, why: str) -> None:
    with pytest.raises(MessageError, match=why):
        decode_state(message)


def test_messages_of_the_data_plane_are_refused() -> None:
    with pytest.raises(MessageError):
        decode_from_controlplane(encode(HEALTH)[HEADER:])


@pytest.mark.parametrize("vip", [1, "x", {}, {"address": 1, "services": [], "candidates": []}])
def test_an_entry_of_another_type_is_refused(vip: object) -> None:
    body = msgspec.msgpack.encode({"type": "desiredstate", "generation": 1, "vips": [vip]})
    message = decode_from_controlplane(body)
    assert isinstance(message, LazyDesiredState)
    with pytest.raises(MessageError, match="vips: "):
        list(DesiredStateDecoder("a").decode(message, DecodedState()))


def decode_body(body: bytes) -> None:
    message = decode_from_controlplane(body)
    if isinstance(message, LazyDesiredState):
        list(DesiredStateDecoder("a").decode(message, DecodedState()))
    else:
        assert isinstance(message, Seeds)  # another valid message of the control plane


@given(st.binary(max_size=200))
def test_any_input_is_a_desired_state_or_raises_message_error(body: bytes) -> None:
    with suppress(MessageError):
        decode_body(body)


@given(st.lists(st.builds(Vip, st.text(st.characters(codec="utf-8")), st.just(()), st.just(()))), st.data())
def test_damaged_messages_are_valid_or_raise_message_error(vips: list[Vip], data: st.DataObject) -> None:
    body = bytearray(encode(DesiredState(1, tuple(vips)))[HEADER:])
    with suppress(MessageError):
        decode_body(bytes(body))
    body[data.draw(st.integers(0, len(body) - 1))] = data.draw(st.integers(0, 255))
    with suppress(MessageError):
        decode_body(bytes(body))


def test_ten_thousand_entries_are_decoded_in_batches_and_unchanged_ones_not_again(monkeypatch):
    many = [*one_vip().vips] + [
        Vip(f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}", (f"n/{n}",), ("a", "b")) for n in range(9999)
    ]
    read_now: list[Vip] = []

    def counted(vip: msgspec.Raw) -> Vip:
        read_now.append(module.decode_vip(vip))
        return read_now[-1]

    monkeypatch.setattr(desired_state_decoder, "decode_vip", counted)
    decoder = DesiredStateDecoder("a")
    sizes: list[int] = []
    for _ in decoder.decode(encoded(DesiredState(1, tuple(many))), DecodedState()):
        sizes.append(len(read_now))
        read_now.clear()
    sizes.append(len(read_now))
    read_now.clear()
    assert sum(sizes) == 10_000
    assert max(sizes) <= BATCH_SIZE
    many[5000] = Vip("10.9.9.9", ("n/new",), ("b",))
    state = decode_state(DesiredState(2, tuple(many)), decoder)
    assert [vip.address for vip in read_now] == ["10.9.9.9"]
    assert state.entries == {vip.address: (vip,) for vip in many}


NODES = st.frozensets(st.sampled_from("abcde"), max_size=5)


@st.composite
def clusters(draw: st.DrawFn) -> GroupedVips:
    """Return groups and VIPs from few values, so that consecutive states hit the decoder's cache."""
    nodes = draw(NODES)
    best = draw(NODES) & nodes
    tiers = tuple(filter(None, (best, nodes - best)))
    vips = [
        GroupedVip(
            f"192.0.2.{number}",
            (f"n/{number}",),
            draw(st.integers(0, 1)),
            "192.0.2.1",
            draw(st.sampled_from(["", "a", "b", "z"])),
            draw(st.sampled_from([None, None, ("a", "b", "c")])),
            draw(st.sampled_from([(), (), ("a",)])),
        )
        for number in draw(st.sets(st.integers(1, 9), max_size=5))
    ]
    return GroupedVips(nodes, (NodeGroup(tiers), NodeGroup((nodes,), ("eth0",), 7)), tuple(vips))


@given(st.lists(clusters(), min_size=1, max_size=6))
def test_vips_of_groups_get_the_newest_candidates(states: list[GroupedVips]) -> None:
    decoder = DesiredStateDecoder("a")
    for generation, cluster in enumerate(states, 1):
        state = decode_state(DesiredState(generation, (), grouped=cluster), decoder)
        assert state.entries == {vip.address: (vip,) for vip in list_vips(cluster)}


def test_with_many_nodes_fewer_vips_are_decoded_at_once() -> None:
    """A batch also ends after ranking `MAX_RANKED_PER_BATCH` nodes, here after each VIP: ranking is slow."""
    nodes = frozenset(f"node-{number}" for number in range(desired_state_decoder.MAX_RANKED_PER_BATCH))
    vips = tuple(GroupedVip(f"192.0.2.{number}", (), 0, "192.0.2.1") for number in range(9))
    message = encoded(DesiredState(1, (), grouped=GroupedVips(nodes, (NodeGroup((nodes,)),), vips)))
    assert len(list(DesiredStateDecoder("a").decode(message, DecodedState()))) == len(vips)


@pytest.mark.parametrize(
    ("cluster", "why"),
    [
        (GroupedVips(vips=(GroupedVip("192.0.2.1", (), 0, ""),)), "there is no group 0"),
        (GroupedVips(groups=(NodeGroup(()),), vips=(GroupedVip("192.0.2.1", (), -1, ""),)), "no group -1"),
        (GroupedVips(groups=(NodeGroup(()),), vips=(GroupedVip("x", (), 0, ""),)), "is not an IP address"),
        (GroupedVips(groups=(NodeGroup((frozenset({""}),)),)), "a name of 0 characters"),
        (GroupedVips(groups=(NodeGroup((), ("x" * 256,)),)), "a name of 256 characters"),
        (GroupedVips(frozenset({"x" * 256})), "a name of 256 characters"),
    ],
)
def test_an_invalid_group_is_named_in_the_error(cluster: GroupedVips, why: str) -> None:
    with pytest.raises(MessageError, match=why):
        decode_state(DesiredState(1, (), grouped=cluster))


def test_the_decoder_still_works_after_a_refused_message() -> None:
    decoder = DesiredStateDecoder("a")
    with pytest.raises(MessageError):
        decode_state(DesiredState(1, (*one_vip().vips, *one_vip(address="x").vips)), decoder)
    assert decode_state(one_vip(), decoder).entries == {"192.0.2.1": one_vip().vips}
