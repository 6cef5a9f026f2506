"""Knows which speakers and nodes work, and finds the node that should have a VIP."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final

from speaker.dataplane.member_metadata import Ability
from speaker.dataplane.provisional import ProvisionalTakeOvers
from speaker.dataplane.vip import VipState
from speaker.ipc.messages import Vip
from speaker.vip_owner import Availability, split

SETTLED: Final = 1.0
"""Seconds after which a speaker that has returned counts in `OwnerElection.had_majority`."""


@dataclass(frozen=True, slots=True)
class MembershipChange:
    """The difference between two states of the gossip members, as sets of names."""

    lost: AbstractSet[str]
    returned: AbstractSet[str]
    other_interfaces: AbstractSet[str]
    """Nodes whose working interfaces have changed."""
    silent: AbstractSet[str]
    """Nodes that had kept their VIPs without their speaker, and have lost them now."""
    other_fitness: AbstractSet[str] = frozenset()
    """Nodes for which `OwnerElection.is_fit` may have changed."""

    def __bool__(self) -> bool:
        return bool(self.lost or self.returned or self.other_interfaces or self.silent or self.other_fitness)

    @property
    def why(self) -> str:
        """The change as a text for logs."""
        for text, names in (
            ("no answer from", self.lost),
            ("a new answer from", self.returned),
            ("no answer from the kernel of", self.silent),
            ("other interfaces work at", self.other_interfaces),
            ("kube-proxy or the answers to queries have changed at", self.other_fitness),
        ):
            if names:
                return f"{text} {', '.join(sorted(names))}"
        return ""

    @property
    def worse(self) -> AbstractSet[str]:
        """The nodes that may have lost their VIPs."""
        return self.lost | self.silent | self.other_interfaces


class OwnerElection:
    def __init__(self, me: str, *, membership: bool) -> None:
        """`membership`: False if gossip is disabled.  Then every candidate counts as reachable."""
        self.me = me
        self.membership = membership
        self.leaving = False
        """True if this speaker is about to stop.  Then it answers for no VIP."""
        self.staying = False
        """True if this node keeps its VIPs while `leaving` is True."""
        self.away: Mapping[str, AbstractSet[str]] = {}
        """For each node whose speaker is away, the interfaces of this node that reach it."""
        self.provisional = ProvisionalTakeOvers()
        self._members = Availability(frozenset({me}) if membership else None)
        self._speakers: Mapping[str, Ability] = {}
        self._without_kube_proxy: AbstractSet[str] = frozenset()
        self._unheard: AbstractSet[tuple[str, int]] = frozenset()
        self._since: dict[str, float] = {me: -float("inf")}
        """The time since which each node has worked, with or without its speaker."""

    def update(
        self,
        reachable: AbstractSet[str],
        unable: Mapping[str, AbstractSet[int]],
        away: Mapping[str, AbstractSet[str]],
        speakers: Mapping[str, Ability],
        now: float,
        unheard: AbstractSet[tuple[str, int]] = frozenset(),
    ) -> MembershipChange:
        """Store which members are available.  This node always counts as reachable.  See `Availability`.

        `speakers`: the abilities of all of Crier's speakers that gossip knows, including those that have
        failed recently.  `unheard`: pairs of a node and a value of its `MemberMetadata.unheard`.
        """
        none = frozenset[str]()
        if not self.membership:
            return MembershipChange(none, none, none, none)
        before, names = self._members, frozenset(reachable) | {self.me}
        known = before.reachable or none
        silent = self.away.keys() - names - away.keys()
        self.away, self._speakers = away, speakers
        self._since = {name: self._since.get(name, now) for name in names | away.keys()}
        unable = {name: restrictions for name, restrictions in unable.items() if restrictions}
        self._members = Availability(names, unable, frozenset(away))
        lacking = none
        if any(self.can(name, Ability.HAS_KUBE_PROXY) for name in names):  # some clusters have none
            lacking = frozenset(name for name in names if self.can(name, Ability.LACKS_KUBE_PROXY))
        other_fitness = lacking ^ self._without_kube_proxy | {name for name, _ in unheard ^ self._unheard}
        self._without_kube_proxy, self._unheard = lacking, unheard
        return MembershipChange(
            lost=known - names,
            returned=names - known,
            other_interfaces={
                name
                for name in before.unable.keys() | unable.keys()
                if before.unable.get(name) != unable.get(name)
            },
            silent=silent,
            other_fitness=other_fitness,
        )

    def had_majority(self, now: float) -> bool:
        """Return whether more than half of the speakers have worked for some time, or at least their nodes.

        After a partition, this is only true for those that were on the larger side.
        """
        speakers = self._speakers.keys() | {self.me}
        return 2 * sum(not self.has_returned(name, now) for name in speakers) > len(speakers)

    def can(self, speaker: str, ability: Ability) -> bool:
        return ability in self._speakers.get(speaker, Ability(0))

    def is_reachable(self, speaker: str) -> bool:
        return self._members.is_reachable(speaker)

    def has_returned(self, speaker: str, now: float) -> bool:
        """Return whether a node has come back only a moment ago, or does not work."""
        return now - self._since.get(speaker, now) < SETTLED

    def can_answer(self, speaker: str, vip: Vip) -> bool:
        """Return whether a speaker runs, and an interface of its node works for the VIP."""
        is_leaving = speaker == self.me and self.leaving
        return (
            not is_leaving
            and self.is_reachable(speaker)
            and self._members.has_interface(speaker, vip.restriction)
        )

    def works(self, node: str, vip: Vip) -> bool:
        """Return whether a node can get the packets for the VIP, with or without its speaker."""
        is_away = node in self.away or (node == self.me and self.staying)
        return self.can_answer(node, vip) or (is_away and self._members.has_interface(node, vip.restriction))

    def has_interface(self, entries: Iterable[Vip]) -> bool:
        """Return whether an interface of this node works for one of these entries."""
        return any(self._members.has_interface(self.me, entry.restriction) for entry in entries)

    def is_fit(self, node: str, vip: Vip, *, has_it: bool = False) -> bool:
        """Return False if a node should get the VIP only if no other can, because it may not serve it.

        `has_it`: True for the node in the record.  It needs no kube-proxy, whose rules outlive it.
        """
        if not vip.tiers:  # MetalLB's election knows no such reasons
            return True
        lacks = node in self._without_kube_proxy and not has_it
        return not lacks and (node, vip.restriction) not in self._unheard

    def find_speaker(self, vip: Vip, without: str = "") -> str:
        """Return the first candidate whose speaker can answer for the VIP, if possible a fit one; or ""."""
        first = ""
        for name in vip.candidates:
            if name != without and self.can_answer(name, vip):
                if self.is_fit(name, vip):
                    return name
                first = first or name
        return first

    def find_place(self, state: VipState) -> str:
        """Return the node that should have a VIP; "" if none can.

        It is the one in the record, unless this node has failed, is no candidate any more, has it only
        provisionally, or the API now names another one.  Then it is the first candidate that works.  Nodes
        that are not fit count only if no other one works, and then the VIP moves only if it must.
        """
        vip, node = state.entry, state.record.node if state.record is not None else ""
        if found := self._find_fit_place(state, node):
            return found
        return node if node in vip.candidates and self.works(node, vip) else self.find_speaker(vip)

    def _find_fit_place(self, state: VipState, node: str) -> str:
        vip = state.entry
        first = vip.candidates[0]
        for tier in split(vip.candidates, vip.tiers) if vip.tiers else ((name,) for name in vip.candidates):
            if node in tier and self.works(node, vip) and self.is_fit(node, vip, has_it=True):
                moves = first != state.wish or (node == self.me and state.address in self.provisional)
                moves = moves and first in tier and self.is_fit(first, vip)
                return first if moves and self.can_answer(first, vip) else node
            # Without a record, a node may have the VIP although its speaker does not run.
            works = self.works if state.record is None else self.can_answer
            if found := next((name for name in tier if works(name, vip) and self.is_fit(name, vip)), ""):
                return found
        return ""
