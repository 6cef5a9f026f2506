"""Completes the short documents of speakers with what the witnesses report.  Does no I/O.

Most of what a speaker knows, all speakers know.  So only a few of them, the witnesses, report all VIPs and
members.  The others report their own part.  Lists of nodes are sent once, and all VIPs share them.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final, TypeVar

from msgspec.structs import replace

from crier.election.candidate_list import Candidates, Tiers
from crier.inspect.speaker_documents import SpeakerDocument, SpeakerVip, WhyDocument, digest

WITNESSES: Final = 10
"""Number of speakers that report all VIPs and members."""
MAX_LISTED: Final = 250_000
"""Largest product of VIPs and nodes for which each VIP gets a list of nodes, unless a user asks for that."""

T = TypeVar("T")


class Completer:
    """Completes the documents of one reading of a cluster.  Those of witnesses must come first."""

    def __init__(self) -> None:
        self._shared: dict[object, object] = {}
        self._known: dict[str, SpeakerVip] = {}
        self._ages: dict[str, float] = {}
        self._shares: dict[tuple[Tiers, tuple[str, ...]], dict[str, float]] = {}
        self._orders: dict[int, tuple[str, ...]] = {}

    def complete(self, document: SpeakerDocument) -> SpeakerDocument:
        """Return the document with the candidates and shares of each of its VIPs."""
        groups = [self._share(group) for group in document.groups]
        vips = []
        for vip in (*document.vips, *self._expand(document)):
            key, rule = vip.address, vip.rule
            if rule is not None and 0 <= rule.group < len(groups):
                group = groups[rule.group]
                found = Candidates(group.tiers, rule.hashed, rule.placed_on, rule.only_on, rule.not_on)
                done = self._known[key] = replace(vip, candidates=found, unable=group.unable)
            elif vip.candidates:  # an older speaker
                done = self._known[key] = replace(vip, candidates=self._share(tuple(vip.candidates)))
            elif known := self._known.get(key):
                done = replace(vip, candidates=known.candidates, tiers=known.tiers, unable=known.unable)
            else:  # the VIP is newer than the reports of the witnesses
                done = replace(vip, candidates=(vip.owner,) if vip.owner else ())
            if vip.shares_without is not None:
                done = replace(done, shares=self._divide(done.candidates, vip.shares_without))
            vips.append(done)
        return replace(document, vips=tuple(vips), groups=tuple(groups), answers=())

    def _expand(self, document: SpeakerDocument) -> Iterator[SpeakerVip]:
        """Yield a report for each answer, unless another speaker has had a newer one."""
        reported = {vip.address for vip in document.vips}
        for each in document.answers:
            known, age = self._known.get(each.address), document.time - each.answered_at
            if known and each.address not in reported and age < self._ages.get(each.address, math.inf):
                self._ages[each.address] = age
                hosts, at = (each.answered_by,), each.answered_at
                yield SpeakerVip(
                    known.address, known.services, owner=each.owner, answered_by=hosts, answered_at=at
                )

    def complete_why(self, document: WhyDocument) -> WhyDocument:
        """Return the document with the candidates of each Service, if a witness has the same ones."""
        services = {}
        for key, placement in document.services.items():
            if placement.candidates:
                self._orders[digest(placement.candidates)] = placement.candidates
            candidates = self._orders.get(placement.digest, placement.candidates)
            services[key] = replace(placement, candidates=self._share(candidates))
        return replace(document, services=services)

    def _share(self, value: T) -> T:
        """Return the first value that was equal to this one."""
        return self._shared.setdefault(value, value)  # type: ignore[return-value]

    def _divide(self, candidates: Sequence[str], without: tuple[str, ...]) -> dict[str, float]:
        tiers = candidates.tiers if isinstance(candidates, Candidates) else (frozenset(candidates),)
        if (tiers, without) not in self._shares:
            nodes = sorted({*chain(*tiers)}.difference(without))
            self._shares[tiers, without] = dict.fromkeys(nodes, 1 / max(1, len(nodes)))
        return self._shares[tiers, without]
