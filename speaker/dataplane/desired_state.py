"""Decodes and checks the *desired state*: the list of VIPs that the control plane sends to the data plane.

Each *entry* (`Vip`) has an address and its *candidates*, the nodes that may own it, best first.  To keep the
message small, most entries only say "192.0.2.10, group 0".  Group 0 lists its nodes once, in *tiers* of equal
preference, and the decoder sorts each tier by MetalLB's hash of node and address.

The decoder works in batches, so that the event loop is never blocked.  It does not decode an unchanged entry
again, unless a node has changed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

import msgspec

from crier.election.node_order import insert_by_metallb_hash, sort_by_metallb_hash
from crier.net.bpf import block
from crier.net.packets import ip_to_bytes
from crier.ops.dicts import CopyOnWriteDict, find_changed_keys, set_or_remove
from speaker.dataplane.l2.links import Subnet
from speaker.dataplane.l2.subnets import parse_subnets
from speaker.ipc.candidates import add_candidates
from speaker.ipc.messages import (
    DesiredStateChanges,
    LazyDesiredState,
    LazyGroupedVips,
    MessageError,
    Vip,
    decode_grouped_vip,
    decode_vip,
    encode_grouped_vip,
)

BATCH_SIZE: Final = 32
MAX_RANKED_PER_BATCH: Final = 512
"""A batch ends after this many nodes were ranked, which takes about a millisecond."""
MAX_CANDIDATES: Final = 16384
MAX_NAME: Final = 255

VipsByNetwork: TypeAlias = dict[int, dict[int, Vip]]
"""For the ID of each LAN, one example VIP of each IP version, by the address length in bytes."""


class _Entry(NamedTuple):
    """A decoded entry, as the decoder caches it."""

    vip: Vip | None
    """None if it has no candidates."""
    address: bytes
    order: tuple[str, ...] = ()
    """All nodes in MetalLB's order for this VIP.  Empty if the control plane has sent the candidates."""


class _VipKind(NamedTuple):
    """All that the indexes of `DecodedState` need to know of a VIP.  Thousands of VIPs are of one kind."""

    address_length: int
    network_id: int
    subnets: tuple[str, ...]
    is_candidate: bool
    """True if this node is one of the VIP's candidates."""

    @classmethod
    def of(cls, vip: Vip, address: bytes, node: str) -> _VipKind:
        return cls(len(address), vip.network_id, vip.subnets, node in vip.candidates)


class DecodedState(msgspec.Struct):
    """The desired state after decoding, with the indexes that the data plane needs."""

    entries: CopyOnWriteDict[str, tuple[Vip, ...]] = msgspec.field(default_factory=CopyOnWriteDict)
    """The `Vip` entries of the desired state, by address.  An address has several if Services share it but
    differ in candidates, or if it has a fallback."""
    vip_text_by_bytes: CopyOnWriteDict[bytes, str] = msgspec.field(default_factory=CopyOnWriteDict)
    """The text of each address, by its bytes."""
    kinds: dict[_VipKind, tuple[int, Vip]] = msgspec.field(default_factory=dict)
    """For each kind of VIP, the number of entries and an example."""
    block_sizes: CopyOnWriteDict[tuple[int, int], int] = msgspec.field(default_factory=CopyOnWriteDict)
    """The number of entries in each *block*, a small, aligned range of addresses for the packet filter.  The
    key is the address length in bytes, and the block's number."""
    generation: int = 0
    """The serial number of the desired state."""
    node_count: int = 0
    """Number of nodes in the cluster.  It shows the cluster's size before gossip does."""
    leaving: frozenset[str] = frozenset()
    """The nodes that are leaving the cluster."""
    cordoned: frozenset[str] = frozenset()
    epoch: float = 0.0
    """The Unix time at which the data plane's clock was 0."""
    claimed: tuple[str, ...] = ()
    """The VIPs that another node lists as its own addresses.  ARP requests must verify that."""
    changed: tuple[str, ...] | None = None
    """The addresses in which this state differs from the previous one; None if any may differ."""

    def add(self, vip: Vip, address: bytes, node: str) -> None:
        """Add an entry with candidates.  `node`: the name of this node.  Raises MessageError."""
        if (known := self.vip_text_by_bytes.setdefault(address, vip.address)) != vip.address:
            raise MessageError(f"vips: {vip.address!r} and {known!r} are the same address")
        added = (vip, vip.fallback) if vip.fallback else (vip,)
        self.entries[vip.address] = (*self.entries.get(vip.address, ()), *added)
        for entry in added:
            kind = _VipKind.of(entry, address, node)
            count, example = self.kinds.get(kind, (0, entry))
            self.kinds[kind] = count + 1, example
            self._count_in_block(address, 1)

    def remove(self, address: str, node: str) -> None:
        """Remove all entries of an address, if it has any."""
        for vip in self.entries.pop(address, ()):
            self.vip_text_by_bytes.pop(packed := ip_to_bytes(address), None)
            count, example = self.kinds[kind := _VipKind.of(vip, packed, node)]
            if count > 1:
                self.kinds[kind] = count - 1, example
            else:
                del self.kinds[kind]
            self._count_in_block(packed, -1)

    def _count_in_block(self, address: bytes, increase: int) -> None:
        key = len(address), block(address)
        set_or_remove(self.block_sizes, key, self.block_sizes.get(key, 0) + increase or None)

    def has_same_blocks_as(self, other: DecodedState) -> bool:
        ours, theirs = self.block_sizes, other.block_sizes
        return all(key in ours and key in theirs for key in find_changed_keys(theirs, ours))

    @property
    def blocks(self) -> dict[int, set[int]]:
        """The address blocks that contain VIPs, for the packet filter, by the address length in bytes."""
        blocks: dict[int, set[int]] = {}
        for address_length, number in self.block_sizes:
            blocks.setdefault(address_length, set()).add(number)
        return blocks

    @property
    def network_ids(self) -> VipsByNetwork:
        """One example VIP for each network ID and IP version, among the VIPs that this node may own."""
        examples: VipsByNetwork = {}
        for kind, (_, example) in self.kinds.items():
            if kind.is_candidate:
                examples.setdefault(kind.network_id, {}).setdefault(kind.address_length, example)
        return examples

    @property
    def vip_subnets(self) -> set[Subnet]:
        """The subnets on the LANs with VIPs, including those that contain no VIP themselves."""
        return {lan for subnets in {kind.subnets for kind in self.kinds} for lan in parse_subnets(subnets)}


class DesiredStateDecoder:
    """Turns a `LazyDesiredState`, a message whose VIPs are still encoded, into a `DecodedState`."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._entry_cache: dict[bytes, _Entry] = {}
        """Each encoded entry and the result.  The next desired state uses them again."""
        self._cluster = LazyGroupedVips()
        """The nodes and the groups of the previous message."""
        self._ranked_nodes: frozenset[str] = frozenset()
        """The nodes that are in the order of every known entry.  Some may not exist any more."""

    def decode(self, message: LazyDesiredState, state: DecodedState) -> Iterator[None]:
        """Decode the message into `state`.  Raises MessageError if it is invalid.

        Yields after `BATCH_SIZE` entries, or earlier if there are many nodes, so that the caller can let
        other tasks run.
        """
        state.generation, state.claimed = message.generation, message.claimed
        state.leaving, state.node_count = frozenset(message.leaving), len(message.grouped.nodes)
        state.cordoned = frozenset(message.cordoned)
        cluster = msgspec.structs.replace(message.grouped, vips=())
        has_same_nodes = cluster == self._cluster
        if not has_same_nodes:
            _check_cluster(cluster)
        # Ranking costs a hash for each pair of VIP and node.  So the cached orders keep deleted nodes, and
        # get only the new nodes added.
        nodes = self._ranked_nodes | cluster.nodes
        if len(nodes) > 2 * len(cluster.nodes):  # forget deleted nodes
            nodes, self._entry_cache = cluster.nodes, {}
        new_nodes = nodes - self._ranked_nodes
        new_cache: dict[bytes, _Entry] = {}
        ranked_count = 0  # since the last `yield`
        for number, encoded in enumerate(chain(message.vips, message.grouped.vips), 1):
            key = bytes(encoded)
            entry = self._entry_cache.get(key)
            has_own_candidates = number <= len(message.vips)
            if has_own_candidates:
                entry = entry or _check(decode_vip(encoded))
            elif entry is None or not has_same_nodes:
                entry = _decode_grouped(encoded, cluster, entry, nodes, new_nodes)
                ranked_count += len(nodes)
            new_cache[key] = entry
            if entry.vip is not None:
                state.add(entry.vip, entry.address, self._node)
            if number % BATCH_SIZE == 0 or ranked_count >= MAX_RANKED_PER_BATCH:
                ranked_count = 0
                yield
        self._entry_cache, self._cluster, self._ranked_nodes = new_cache, cluster, nodes

    def decode_changes(
        self, message: DesiredStateChanges, previous: DecodedState, state: DecodedState
    ) -> Iterator[None]:
        """Fill `state` with the `previous` one and the changes.  Yields and raises as `decode` does."""
        if message.previous_generation != previous.generation:
            raise MessageError(f"changes of generation {message.previous_generation}, which is not in use")
        if not {vip.address for vip in message.vips}.issubset(message.addresses):
            raise MessageError("a changed VIP is missing in the list of addresses")
        state.generation, state.changed = message.generation, message.addresses
        state.leaving, state.cordoned, state.claimed = previous.leaving, previous.cordoned, previous.claimed
        state.entries, state.vip_text_by_bytes = previous.entries.copy(), previous.vip_text_by_bytes.copy()
        state.kinds, state.block_sizes = previous.kinds.copy(), previous.block_sizes.copy()
        state.node_count = previous.node_count
        for address in message.addresses:
            state.remove(address, self._node)
        # Each new entry ranks all nodes, so batches are shorter in a large cluster.
        batch_size = max(1, min(BATCH_SIZE, MAX_RANKED_PER_BATCH // max(1, len(self._ranked_nodes))))
        for number, encoded in enumerate(map(encode_grouped_vip, message.vips), 1):
            if (entry := self._entry_cache.get(key := bytes(encoded))) is None:
                entry = _decode_grouped(encoded, self._cluster, None, self._ranked_nodes, frozenset())
                self._entry_cache[key] = entry
            if entry.vip is not None:
                state.add(entry.vip, entry.address, self._node)
            if number % batch_size == 0:
                yield
        self._forget_replaced(state)

    def _forget_replaced(self, state: DecodedState) -> None:
        """Drop the decoded entries that changes have replaced, once they are half of all."""
        if len(self._entry_cache) > 2 * len(state.entries):
            self._entry_cache = {
                key: entry
                for key, entry in self._entry_cache.items()
                if entry.vip is not None and entry.vip in state.entries.get(entry.vip.address, ())
            }


def _decode_grouped(
    encoded: msgspec.Raw,
    cluster: LazyGroupedVips,
    cached: _Entry | None,
    nodes: frozenset[str],
    new_nodes: frozenset[str],
) -> _Entry:
    """Decode a VIP and find its candidates.

    `cached`: the result with the previous nodes and groups.  Its order lacks the `new_nodes`.
    """
    vip = decode_grouped_vip(encoded)
    if not 0 <= vip.group < len(cluster.groups):
        raise MessageError(f"{vip.address}: there is no group {vip.group}")
    if cached is None:
        # `hashed` is the Service's first address, so that all its VIPs get the same order.
        order = sort_by_metallb_hash(vip.hashed, nodes)
    else:
        order = insert_by_metallb_hash(cached.order, vip.hashed, new_nodes) if new_nodes else cached.order
    # Keep the nodes of the VIP's group, sorted by tier and then by `order`.  None if no node is left.
    decoded = add_candidates(vip, cluster, order)
    if cached is not None and decoded == cached.vip:
        decoded = cached.vip  # reuse the equal object that the failover code holds, to save memory
    return _Entry(decoded, _pack(vip.address), order)


def _check_cluster(cluster: LazyGroupedVips) -> None:
    """Raise MessageError if a value is out of bounds."""
    interfaces = (name for group in cluster.groups for name in group.interfaces or ())
    candidates = (node for group in cluster.groups for tier in group.tiers for node in tier)
    _check_names(chain(cluster.nodes, interfaces, candidates), "groups")
    for group in cluster.groups:
        _check_subnets(group.subnets)


def _check(vip: Vip) -> _Entry:
    """Raise MessageError if a value is out of bounds."""
    if len(vip.candidates) > MAX_CANDIDATES:
        raise MessageError(f"{vip.address}: {len(vip.candidates)} candidates")
    if any(size < 1 for size in vip.tiers):
        raise MessageError(f"{vip.address}: a tier without candidates")
    _check_names((*vip.candidates, *(vip.interfaces or ())), vip.address)
    _check_subnets(vip.subnets)
    return _Entry(vip if vip.candidates else None, _pack(vip.address))


def _check_names(names: Iterable[str], where: str) -> None:
    for name in names:
        if not 0 < len(name) <= MAX_NAME:
            raise MessageError(f"{where}: a name of {len(name)} characters")


def _check_subnets(subnets: tuple[str, ...]) -> None:
    try:
        parse_subnets(subnets)
    except ValueError as problem:
        raise MessageError(f"subnets: {problem}") from None


def _pack(address: str) -> bytes:
    try:
        return ip_to_bytes(address)
    except ValueError:
        raise MessageError(f"vips: {address!r} is not an IP address") from None
