"""Encodes and decodes the gossip metadata of Crier's speakers: their interfaces, and what others must know.

MetalLB's speakers send no metadata, and ignore that of others.  The decoder treats its input as hostile.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Annotated, Final

import msgspec

from crier.ops import logs
from speaker.dataplane.l2.links import Link
from speaker.ipc.availability import ALL_BUT

log = logs.get(__name__)

MAX_SIZE: Final = 512
"""Limit for the length of a member's metadata in bytes (MetaMaxSize in hashicorp/memberlist)."""
MAX_MACS: Final = 16
MAX_UNABLE: Final = 64
MAX_AWAY_NODES: Final = 16
MAX_RANKS: Final = 32
MAX_PASSED_OVER: Final = 32
MAX_UNHEARD: Final = 4
MAX_MISSING: Final = 32

_MAGIC: Final = b"\xc1crier\x01"
"""First bytes of the metadata, which distinguish it from that of other programs.  No msgpack value begins
with 0xC1."""


class Ability(enum.IntFlag):
    """Abilities of a speaker that others rely on.  Speakers of several versions can run at the same time.

    Add one for each new message that needs an answer, and for each rule that only holds if all speakers know
    it.  Ask for this ability, never for the version.
    """

    HANDS_OVER = 1
    """It answers questions about VIPs (`ownership.messages`)."""
    STANDS_IN = 2
    """It answers in place of another speaker whose node still works."""
    ALL_KEY_FORMS = 4
    """It can decrypt both forms of the gossip key (`memberlist.wire.keyring.MetallbKey`)."""
    # 8 and 32 belong to speakers that exchange lists of flows.  They must send this one none.
    READS_NODE_FACTS = 16
    """It reads the facts about other nodes from Leases (`crier/kube/model/node_facts.py`)."""
    KEEPS_RECORDS = 64
    """It knows which node has each VIP (`ownership.record`)."""
    KEEPS_CONNECTIONS = 128
    """Its kernel says whether it has a connection (`speaker/connections`)."""
    BALANCES = 256
    """Its node serves new connections that the node with the VIP passes on."""
    HAS_KUBE_PROXY = 512
    """Its node's kube-proxy works, and has written its rules."""
    LACKS_KUBE_PROXY = 1024
    """The opposite, or its BPF program does not decide yet.  Older speakers say neither."""
    KUBE_PROXY_FAILED = 2048
    """`LACKS_KUBE_PROXY` is the result of several tests, and no short interruption."""


ABILITIES: Final = (
    Ability.HANDS_OVER
    | Ability.STANDS_IN
    | Ability.ALL_KEY_FORMS
    | Ability.READS_NODE_FACTS
    | Ability.KEEPS_RECORDS
)
"""The abilities of this version."""
UNNAMED_ABILITIES: Final = Ability.HANDS_OVER | Ability.STANDS_IN
"""The abilities of speakers that are older than the field `MemberMetadata.abilities`."""


class BadMetadata(Exception):
    """Raised by `decode` for invalid metadata.  It raises no other exception."""


class AwayNode(msgspec.Struct, frozen=True, array_like=True):
    """A node that works and keeps its VIPs although its speaker does not run."""

    name: Annotated[str, msgspec.Meta(max_length=253)]
    address: Annotated[bytes, msgspec.Meta(max_length=16)]
    """One of the node's own IP addresses, for queries to its kernel."""
    mac: Annotated[bytes, msgspec.Meta(min_length=6, max_length=6)]
    """MAC address of the interface that has this IP address."""


class MemberMetadata(msgspec.Struct, frozen=True, array_like=True):
    macs: Annotated[
        tuple[Annotated[bytes, msgspec.Meta(min_length=6, max_length=6)], ...],
        msgspec.Meta(max_length=MAX_MACS),
    ] = ()
    """MAC addresses of the interfaces that announce VIPs, at most `MAX_MACS`."""
    unable: Annotated[
        tuple[Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)], ...], msgspec.Meta(max_length=MAX_UNABLE)
    ] = ()
    """Values of `Vip.restriction` for which this node has no working interface now, from `list_unable`."""
    addresses: Annotated[
        tuple[Annotated[bytes, msgspec.Meta(max_length=16)], ...], msgspec.Meta(max_length=MAX_MACS)
    ] = ()
    """For each of `macs`, an IP address of that interface, for queries to the node's kernel."""
    stopping: bool = False
    """True if the speaker is about to stop but its node keeps its VIPs.  Then another speaker must answer for
    them."""
    away_nodes: Annotated[tuple[AwayNode, ...], msgspec.Meta(max_length=MAX_AWAY_NODES)] = ()
    """Only older speakers send this.  Each change of it makes every speaker tell all others."""
    ranks: Annotated[
        tuple[
            tuple[
                Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)], Annotated[int, msgspec.Meta(ge=1, lt=1 << 32)]
            ],
            ...,
        ],
        msgspec.Meta(max_length=MAX_RANKS),
    ] = ()
    """Without Kubernetes: for each VIP whose check has succeeded here, its number and this machine's rank
    among the candidates.  See `speaker/standalone/election.py`."""
    follows_placement: bool = False
    """True if the speaker knows the annotation `crier.dev/node`.  Otherwise all speakers must elect owners as
    MetalLB does."""
    passed_over: Annotated[
        tuple[Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)], ...], msgspec.Meta(max_length=MAX_PASSED_OVER)
    ] = ()
    """Only older speakers use this."""
    abilities: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)] = int(UNNAMED_ABILITIES)
    """The speaker's abilities, a combination of `Ability`.  Use `find_abilities` to read them."""
    unheard: Annotated[
        tuple[Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)], ...], msgspec.Meta(max_length=MAX_UNHEARD)
    ] = ()
    """Values of `Vip.restriction` for which other speakers got no answers from this node (`unheard`)."""
    cut_off: Annotated[
        tuple[Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)], ...], msgspec.Meta(max_length=MAX_UNHEARD)
    ] = ()
    """Those of `unheard` for which this node gets no answers from the others either (`cut_off`)."""
    missing: Annotated[
        tuple[Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)], ...], msgspec.Meta(max_length=MAX_MISSING)
    ] = ()
    """Values of `Vip.restriction` that name only interfaces which this node never had."""
    failover_ms: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)] = 0
    """The speaker's `--failover-time` in milliseconds; 0 for the default."""


_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(MemberMetadata)


def encode(metadata: MemberMetadata) -> bytes:
    """Encode the metadata.

    If it is too long, leave out the IP addresses, then the end of `missing`, and then that of `macs`.
    """
    encoded = _MAGIC + _encoder.encode(metadata)
    if len(encoded) > MAX_SIZE and metadata.addresses:
        return encode(msgspec.structs.replace(metadata, addresses=()))
    if len(encoded) > MAX_SIZE and metadata.missing:
        return encode(msgspec.structs.replace(metadata, missing=metadata.missing[:-1]))
    if len(encoded) > MAX_SIZE and metadata.macs:
        return encode(msgspec.structs.replace(metadata, macs=metadata.macs[:-1]))
    return encoded


def is_crier(data: bytes | None) -> bool:
    """Return whether one of Crier's speakers sent this metadata."""
    return data is not None and data.startswith(_MAGIC)


def find_abilities(data: bytes | None) -> Ability:
    """Return the abilities of the speaker that sent this metadata.  Those of other programs have none."""
    return Ability(read(data).abilities if is_crier(data) else 0)


def decode(data: bytes | None) -> MemberMetadata:
    """Decode a member's metadata.  Return empty metadata for other programs.

    Raises BadMetadata if it is invalid.
    """
    if not data or not data.startswith(_MAGIC):
        return MemberMetadata()
    if len(data) > MAX_SIZE:
        raise BadMetadata(f"{len(data)} bytes, at most {MAX_SIZE} allowed")
    try:
        return _decoder.decode(data[len(_MAGIC) :])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as problem:
        raise BadMetadata(str(problem)) from None


@functools.lru_cache(maxsize=1024)
def read(data: bytes | None) -> MemberMetadata:
    """Decode a member's metadata.  If it is invalid, log that and return metadata without interfaces.

    It can come from a later version of Crier.  So `follows_placement` is True, or all VIPs would move.
    """
    try:
        return decode(data)
    except BadMetadata as problem:
        log.debug("member_metadata_unreadable", why=str(problem))
        return MemberMetadata(follows_placement=True)


def list_macs(links: Sequence[Link], addresses: Mapping[str, bytes]) -> dict[bytes, bytes]:
    """Return the MAC addresses of these interfaces, and an IP address for each.

    `addresses`: the IPv4 address of each interface that has one.  The ports of bonds come last.
    """
    macs = {link.mac: addresses.get(link.name, link.source) for link in links}
    ports = {mac: addresses.get(link.name, link.source) for link in links for mac in link.ports}
    return macs | {mac: address for mac, address in ports.items() if mac not in macs}


def list_unable(failed: AbstractSet[int], restrictions: AbstractSet[int]) -> tuple[int, ...]:
    """Return the value of `unable`.

    `failed`: those of the `restrictions` for which no interface works.  If more than `MAX_UNABLE` have failed
    and as many still work, the result omits some.
    """
    working = restrictions - failed
    if len(failed) > MAX_UNABLE > len(working):
        return (*sorted(working), ALL_BUT)
    return tuple(sorted(failed))[:MAX_UNABLE]
