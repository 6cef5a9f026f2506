"""Decides whether this speaker is *connected*, so that a peer's silence is the peer's fault.  Does no I/O.

Only then may it do what cannot be undone, such as resetting the connections to a silent node.  Otherwise a
reboot of the switch would make each node give up all others.

While a node is missing, the speaker holds a *roll call*: it pings the other nodes in rounds.  Only replies
count.  Gossip's silence about a node does not, and neither do frames, which a guest of the same hypervisor
can send.

    who replies                             the speaker is connected
    more than half of the nodes             at once
    the default gateway, with two nodes     at once
    the default gateway, with more nodes    after `SPLIT_TIME`, because the others may have died together
    nobody, with two nodes and no gateway   after `SPLIT_TIME`, because no proof will ever come
    nobody                                  never

After an outage of its own, it also waits until all nodes are back, for at most `SPLIT_TIME`.

A roll call costs a speaker at most `SAMPLE_SIZE` pings in a round, and nothing while all nodes work.  A false
alarm delays the resets after a death by `SPLIT_TIME`.  It takes three rounds in a row without a majority.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence
from collections.abc import Set as AbstractSet
from enum import IntEnum, auto
from math import ceil, inf
from typing import Final

from speaker.ipc.absences import OwnSide
from speaker.ipc.connectivity import find_majority

ROUND_INTERVAL: Final = 0.5
OUTAGE_TIME: Final = 1.4
"""Seconds for which a reply counts."""
SPLIT_TIME: Final = 40.0
"""Seconds for which a speaker in doubt waits.  Kubernetes gives a node up after about as long."""
MAX_GATEWAYS: Final = 2
SAMPLE_SIZE: Final = 32
SAMPLE_QUORUM: Final = 0.75
"""The share of a sample that must reply.  One half of a split cluster passes that in 1 of 300 roll calls."""


class _Proof(IntEnum):
    """How surely this node's network works."""

    NONE = auto()
    WEAK = auto()
    """It is enough after `SPLIT_TIME`."""
    STRONG = auto()


class RollCall:
    """Has the speaker's only opinion of whether its own network works."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.side = OwnSide.CONNECTED
        self.connected_since = -inf
        """Infinity while this speaker is not connected."""
        self.confirmed_at = -inf
        """The start of the last round whose own replies have confirmed that."""
        self.asked_at = -inf
        """The start of the last round; minus infinity without a roll call."""
        self.sample: list[bytes] = []
        """The addresses of the nodes that get pings."""
        self.asked_gateways: Sequence[bytes] = ()
        """The gateways that get an ARP or NDP request in this round."""
        self._gateways: Sequence[bytes] = ()
        self._voter_count = 0
        self._replied_at: dict[bytes, float] = {}
        """For each node, the start of the last round in which it has replied."""
        self._gateway_replied_at = -inf
        self._listening_since = inf
        self._is_in_doubt = False
        self._proof, self._proof_since = _Proof.STRONG, -inf

    @property
    def is_settled(self) -> bool:
        """True if this speaker is connected, and no round has left a doubt about that."""
        return self.side is OwnSide.CONNECTED and self.confirmed_at >= self.asked_at

    def set_gateways(self, gateways: Sequence[bytes]) -> None:
        """Apply the default gateways.  The last ones stay, because DHCP removes the route in an outage."""
        self._gateways = gateways[:MAX_GATEWAYS] or self._gateways

    def note_pause(self, now: float) -> None:
        """Start all clocks again, because this speaker has not been running."""
        self.connected_since = max(self.connected_since, now)

    def begin_round(self, voters: Collection[bytes], now: float) -> None:
        """Choose whom to ask.  `voters`: the addresses of all other nodes that are not known to be dead."""
        if now > self.asked_at + 2 * ROUND_INTERVAL:  # the first round, or this process was not running
            self._listening_since = now
        kept = {address for address in self.sample if address in voters}
        others = sorted(address for address in voters if address not in kept)
        self.sample = sorted(kept) + self._rng.sample(others, min(len(others), SAMPLE_SIZE - len(kept)))
        self._voter_count = len(voters)
        needs_gateway = self._is_pair or self.asked_at > -inf
        self.asked_gateways = (
            self._gateways if needs_gateway and not self._has_majority(self.asked_at) else ()
        )
        self.asked_at = now

    def end(self) -> None:
        """End the roll call, because this speaker is connected and no clock runs."""
        self.asked_at, self.sample, self.asked_gateways, self._replied_at = -inf, [], (), {}
        self._is_in_doubt, self._proof = False, _Proof.STRONG

    def handle_reply(self, address: bytes) -> None:
        if address in self.sample:
            self._replied_at[address] = self.asked_at

    def handle_gateway_reply(self, address: bytes) -> None:
        if address in self.asked_gateways:
            self._gateway_replied_at = self.asked_at

    def count(self, now: float, *, is_any_node_silent: bool) -> None:
        """Decide by the replies so far."""
        if self.asked_at == -inf:
            return
        oldest = self.asked_at - OUTAGE_TIME
        proof = self._find_proof(oldest)
        if proof is _Proof.STRONG or oldest >= self._listening_since - ROUND_INTERVAL:
            are_all_back = not is_any_node_silent and len(self._list_replying(oldest)) == len(self.sample)
            self.side = self._choose_side(proof, now, are_all_back=are_all_back)
        self.connected_since = min(self.connected_since, now) if self.side is OwnSide.CONNECTED else inf
        if self._find_proof(self.asked_at) >= self._proof:
            self.confirmed_at = self.asked_at

    def _choose_side(self, proof: _Proof, now: float, *, are_all_back: bool) -> OwnSide:
        if proof is not self._proof:
            self._proof, self._proof_since = proof, now
        has_waited = now >= self._proof_since + SPLIT_TIME
        if proof is _Proof.STRONG:
            self._is_in_doubt &= not (are_all_back or has_waited)
            return OwnSide.REJOINING if self._is_in_doubt else OwnSide.CONNECTED
        self._is_in_doubt = True
        return OwnSide.CONNECTED if proof is _Proof.WEAK and has_waited else OwnSide.CUT_OFF

    @property
    def _is_pair(self) -> bool:
        return self._voter_count == 1

    def _find_proof(self, since: float) -> _Proof:
        """Judge the replies to the rounds that have begun at `since` or later."""
        if self._has_majority(since):
            return _Proof.STRONG
        if self._gateway_replied_at >= since:
            return _Proof.STRONG if self._is_pair else _Proof.WEAK
        return _Proof.WEAK if self._is_pair and not self._gateways else _Proof.NONE

    def _has_majority(self, since: float) -> bool:
        is_sampled = self._voter_count > SAMPLE_SIZE
        needed = ceil(SAMPLE_QUORUM * SAMPLE_SIZE) if is_sampled else find_majority(self._voter_count + 1) - 1
        return len(self._list_replying(since)) >= needed

    def _list_replying(self, since: float) -> AbstractSet[bytes]:
        return {each for each in self.sample if each in self._replied_at and self._replied_at[each] >= since}
