"""Tests gossip between members that derive different AES keys from one secret, as MetalLB's versions do.

These keys are the *forms* 0 (MetalLB 0.14 to 0.16.1), 1 (later) and 2 (`SHORT`, the weaker AES-128 key of
0.13).  `metallb_key(secret)` and `Keyring.metallb(secret)` have all of them, and a plain key only one.  A
ring encrypts with its primary key; `forms` counts that key's forms, and `open` returns the text and its form.
`PeerForms.record(peer, form, now)` notes the form of a received packet, and `choose(peer, now)` returns the
forms in which to send: `FIRST` is form 0 alone, and `ALL` is one packet in form 0 and one in form 1.

A peer gets the form of its last packet.  It gets `ALL` before its first packet, and for
`FORM_CHANGE_GRACE_PERIOD` (60 s) after its form has changed, because anybody can replay a packet with the
peer's address.  A peer that `decrypts_all_forms` always gets one packet, and never in the `SHORT` form.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from contextlib import AsyncExitStack

import pytest
import trio

from memberlist import DecodeError, Delegate, Keyring, Member, Node, UserMessage, metallb_key, open_member
from memberlist.wire import stream
from memberlist.wire.keyring import NONCE_SIZE
from memberlist.wire.messages import PushNodeState, PushPull
from memberlist.wire.packet import Wire
from memberlist.wire.peer_forms import ALL, FIRST, FORM_CHANGE_GRACE_PERIOD, MAX_PEERS, SHORT, PeerForms
from tests.memberlist.local_members import address_of, config, member_names
from tests.memberlist.wire import samples
from tests.tools.waiting import PATIENCE, until

SECRET = b"K6Yl0q5mWb2s1l9RkQ3u7A"  # as MetalLB generates it: 22 characters of base64
NONCE = bytes(NONCE_SIZE)
KEY_0_16_1 = (SECRET + hashlib.sha256().digest())[:32]
KEY_0_16_2 = hashlib.sha256(SECRET).digest()
KEY_0_13 = SECRET[:16]
PEER = ("10.0.0.1", 7946)


def test_a_ring_reads_and_writes_each_form() -> None:
    ring = Keyring.metallb(SECRET)
    for form, key in enumerate((KEY_0_16_1, KEY_0_16_2, KEY_0_13)):
        theirs = Keyring([key])
        assert ring.open(theirs.encrypt(b"text", aad=b"", nonce=NONCE), aad=b"") == (b"text", form)
        assert theirs.open(ring.encrypt(b"text", aad=b"", nonce=NONCE, form=form), aad=b"")[0] == b"text"


def test_the_start_of_a_passphrase_is_no_key() -> None:
    """Only a secret in the format of `SECRET` gets the short form: a passphrase's start can be guessed."""
    passphrase = b"metallb-secret-for-7Qx2mKp9LwZr4TnB"
    payload = Keyring([passphrase[:16]]).encrypt(b"text", aad=b"", nonce=NONCE)
    with pytest.raises(DecodeError, match="no installed keys"):
        Keyring.metallb(passphrase).open(payload, aad=b"")


def test_all_forms_of_a_key_come_and_go_together() -> None:
    ring, old = Keyring([metallb_key(b"old")]), Keyring([hashlib.sha256(b"old").digest()])
    payload = old.encrypt(b"text", aad=b"", nonce=NONCE)
    ring.add(metallb_key(SECRET))
    ring.use(KEY_0_16_1)  # the primary key; a ring knows a key by its form 0
    assert (len(ring), ring.forms) == (2, 3)  # two keys, of which the primary has three forms
    assert Keyring([KEY_0_16_2]).open(ring.encrypt(b"a", aad=b"", nonce=NONCE, form=1), aad=b"")[0] == b"a"
    assert ring.open(payload, aad=b"")[0] == b"text"
    ring.remove(bytes(metallb_key(b"old")))
    with pytest.raises(DecodeError, match="no installed keys"):
        ring.open(payload, aad=b"")


def test_a_large_message_in_the_second_form_is_read() -> None:
    """Above `MAX_UNCHECKED` bytes, the key is checked on the first bytes, before the rest is read."""
    # A list of 2,000 members, each with name, address, port, metadata, incarnation, state and versions.
    nodes = tuple(PushNodeState(f"node{n}", bytes(4), 7946, None, n, 0, b"\1\5\2\0\0\0") for n in range(2000))
    message = PushPull(join=True, nodes=nodes)
    theirs = Wire(Keyring([KEY_0_16_2]), compress=False)
    data = samples.encode(message, theirs, dialling=True, nonce=NONCE)  # as the TCP client sends it
    assert len(data) > stream.MAX_UNCHECKED
    reader = stream.Reader(Wire(Keyring.metallb(SECRET)), accepted=True)  # the TCP server
    assert reader.feed(data) == message
    assert reader.form == 1


# ------------------------------------------------------------------------------------- choice of the form


def test_a_member_gets_the_form_in_which_it_writes() -> None:
    forms = PeerForms()
    assert forms.choose(PEER, 0.0) == ALL
    forms.record(PEER, 1, 0.0)
    assert forms.choose(PEER, 0.0) == (1,)
    forms.record(PEER, 0, 10.0)  # another program has started there, or a host repeats an old packet
    assert forms.choose(PEER, 10.0) == ALL
    assert forms.choose(PEER, 10.0 + FORM_CHANGE_GRACE_PERIOD) == FIRST


def test_repeated_packets_of_another_member_do_not_silence_a_member() -> None:
    forms = PeerForms()
    forms.record(PEER, 1, 0.0)
    for second in range(600):
        forms.record(PEER, 0, float(second))
        assert 1 in forms.choose(PEER, float(second))
        if second % 20 == 0:
            forms.record(PEER, 1, float(second))


def test_a_member_that_reads_all_forms_gets_one_packet() -> None:
    forms = PeerForms()
    forms.set_member(PEER, decrypts_all_forms=True)
    assert forms.choose(PEER, 0.0) == FIRST
    for form in (1, 0, 1):
        forms.record(PEER, form, 0.0)
        assert forms.choose(PEER, 0.0) == (form,)
    forms.set_member(PEER, decrypts_all_forms=False)  # an older version has started at this address
    assert forms.choose(PEER, 0.0) == ALL


def test_only_a_member_that_knows_no_other_form_gets_the_short_one() -> None:
    forms = PeerForms()
    forms.record(PEER, 0, 0.0)
    forms.record(PEER, SHORT, 0.0)  # a change: the grace period adds `ALL` to the new form
    assert forms.choose(PEER, 0.0) == (*ALL, SHORT)
    assert forms.choose(PEER, FORM_CHANGE_GRACE_PERIOD) == (SHORT,)
    forms.set_member(PEER, decrypts_all_forms=True)
    assert forms.choose(PEER, FORM_CHANGE_GRACE_PERIOD) == FIRST


def test_forged_addresses_fill_no_memory() -> None:
    forms = PeerForms()
    for number in range(MAX_PEERS + 10):  # the forms of further addresses are not stored
        forms.record(("10.0.0.1", number), 1, 0.0)
    assert forms.choose(("10.0.0.1", MAX_PEERS - 1), 0.0) == (1,)
    assert forms.choose(("10.0.0.1", MAX_PEERS + 1), 0.0) == ALL


def test_a_single_form_needs_no_choice() -> None:
    for keyring in (None, Keyring(), Keyring([KEY_0_16_1])):
        assert Wire(keyring).choose_forms(PEER, 0.0) == FIRST  # one packet even for an unknown peer


# ------------------------------------------------------------------------------------ members on loopback


class FormsInMetadata(Delegate):
    """The application's hooks.  Members that read all forms say so in the metadata that they gossip."""

    def __init__(self, metadata: bytes) -> None:
        self.node_meta = lambda _: metadata  # type: ignore[method-assign, assignment]

    def decrypts_all_forms(self, node: Node) -> bool:
        return node.meta == b"both"


@pytest.mark.variants
@pytest.mark.parametrize("old_key", [KEY_0_13, KEY_0_16_1, KEY_0_16_2], ids=["0.13", "0.16.1", "0.16.2"])
@pytest.mark.parametrize("watch", [False, True], ids=["Go", "Crier"])
async def test_old_and_new_members_communicate_in_each_mixture(old_key: bytes, watch: bool) -> None:
    """All four list each other, and exchange pings and messages over TCP."""

    async def assert_all_communicate(rings: Sequence[Keyring]) -> None:
        async with AsyncExitStack() as stack:
            members: list[Member] = []
            for name, ring in zip("abcd", rings, strict=True):
                delegate = FormsInMetadata(b"both" if ring.forms > 1 else b"")
                # `watch` turns on Crier's fast failure detector, which MetalLB's Go speakers lack.
                settings = config(name, watch=watch or ring.forms > 1, keyring=ring)
                member = await stack.enter_async_context(open_member(settings, delegate=delegate))
                await member.join([address_of(other) for other in members[-1:]])
                members.append(member)
            for member in members:
                await until(lambda member=member: member_names(member) == list("abcd"))  # type: ignore[misc]
            if old_key == KEY_0_13:  # old members go first: a peer gets the short form only after using it
                members.sort(key=lambda member: rings["abcd".index(member.name)].forms)
            for member in members:
                for other in members:
                    if other is not member:
                        events = other.events()
                        await member.ping(other.name, PATIENCE)
                        await member.send_reliable(other.name, member.name.encode())
                        with trio.fail_after(PATIENCE):
                            while await anext(events) != UserMessage(member.name.encode()):
                                pass

    def old() -> Keyring:
        return Keyring([old_key])

    def new() -> Keyring:
        return Keyring.metallb(SECRET)

    await assert_all_communicate([old(), old(), old(), new()])
    await assert_all_communicate([new(), old(), new(), old()])
    await assert_all_communicate([new(), new(), new(), old()])


async def test_members_with_different_forms_learn_of_each_other_through_one_that_reads_both() -> None:
    """MetalLB 0.16.1 and 0.16.2 cannot read each other's packets, but Crier's speaker reads both."""
    async with AsyncExitStack() as stack:
        members = [
            await stack.enter_async_context(
                open_member(config(name, watch=False, keyring=keyring), delegate=FormsInMetadata(b""))
            )
            for name, keyring in (
                ("a", Keyring([KEY_0_16_1])),
                ("b", Keyring.metallb(SECRET)),
                ("c", Keyring([KEY_0_16_2])),
            )
        ]
        await members[1].join([address_of(members[0]), address_of(members[2])])
        for member in members:
            await until(lambda member=member: member_names(member) == list("abc"))  # type: ignore[misc]
