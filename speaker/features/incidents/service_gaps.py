"""Finds the *gaps* of Services: times without an announcement, or without a ready pod on a living node.

Does no I/O.  A Service that has never been served has no gap.  Gaps that begin together for the same reason
are one incident.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from crier.kube.model.endpoints import find_usable_endpoints
from crier.kube.model.incidents import Cause, Incident, Kind
from speaker.controlplane.l2.plan import PlannedService
from speaker.features.incidents.journal import SHORT_TIME, Journal
from speaker.ipc.messages import VipStatus
from speaker.ipc.sorted_vips import find_entries

WITNESSES: Final = 3
"""Number of speakers that follow the Services."""
MIN_GAP: Final = 2.0
"""Seconds of the shortest gap that is an incident."""
TOGETHER: Final = 1.0


def find_pod_nodes(planned: PlannedService) -> set[str]:
    return {endpoint.node_name for endpoint in find_usable_endpoints(planned.slices)}


def judge_service(
    planned: PlannedService, vips: tuple[VipStatus, ...], silent: AbstractSet[str], *, has_bgp: bool
) -> Cause | None:
    """Return why nothing serves a Service; None if something does.  With BGP, other nodes may announce it."""
    if not find_pod_nodes(planned) - silent:
        return Cause.NO_POD
    owners = [each.owner for address in planned.addresses for each in find_entries(vips, address)]
    is_unannounced = not planned.addresses or planned.objection is not None or (owners and not any(owners))
    return Cause.NOT_ANNOUNCED if is_unannounced and not (has_bgp and planned.addresses) else None


@dataclass(slots=True)
class _Group:
    cause: str
    begin: float
    ends: dict[str, float] = field(default_factory=dict)
    """The end of each Service's gap; 0 while it lasts."""
    is_reported: bool = False
    is_end_unknown: bool = False
    has_changed: bool = True


class ServiceGaps:
    """Follows the Services that nothing serves."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._groups: list[_Group] = []
        self._unserved: dict[str, _Group | None] = {}
        """None for a Service that this speaker has never seen served."""

    @property
    def needs_review(self) -> bool:
        return any(each.has_changed for each in self._groups)

    @property
    def has_open_gaps(self) -> bool:
        return bool(self._groups)

    def resume(self, incident: Incident) -> None:
        """Go on with the gaps that the previous speaker has reported."""
        group = _Group(incident.cause, incident.begin, dict(incident.services), is_reported=True)
        self._groups.append(group)
        self._unserved |= {key: group for key, end in group.ends.items() if not end}

    def update(self, causes: Mapping[str, Cause | None], new: AbstractSet[str], now: float) -> None:
        """Apply the verdicts on some Services.  `new`: those of them that were not followed until now."""
        for key, cause in causes.items():
            if cause is None:
                if group := self._unserved.pop(key, None):
                    self._end(group, key, now, is_short=now < group.begin + MIN_GAP)
                    group.is_end_unknown |= key in new
            elif key not in self._unserved:
                self._unserved[key] = None if key in new else self._begin(key, cause, now)

    def remove_except(self, existing: Iterable[str], now: float) -> None:
        self.remove(self._unserved.keys() - existing, now)

    def remove(self, keys: Iterable[str], now: float) -> None:
        """Forget deleted Services.  The pods of an application often go a little before its Service."""
        for key in keys:
            if group := self._unserved.pop(key, None):
                self._end(group, key, now, is_short=True)

    def review(self, now: float) -> None:
        """Give the journal what has ended, and what has lasted for long."""
        for group in self._groups:
            is_over = all(group.ends.values())
            if group.has_changed and group.ends and (is_over or now >= group.begin + SHORT_TIME):
                group.is_reported, group.has_changed = True, False
                incident = Incident(
                    kind=Kind.SERVICE,
                    cause=group.cause,
                    begin=group.begin,
                    end=max(group.ends.values()) if is_over else 0.0,
                    is_end_unknown=group.is_end_unknown,
                    services=group.ends,
                )
                self._journal.put(incident)
        self._groups = [each for each in self._groups if not all(each.ends.values())]

    def _begin(self, key: str, cause: Cause, now: float) -> _Group:
        young = (each for each in self._groups if each.cause == cause and now < each.begin + TOGETHER)
        if (group := next(young, None)) is None:
            self._groups.append(group := _Group(cause, now))
        group.ends[key], group.has_changed = 0.0, True
        return group

    def _end(self, group: _Group, key: str, now: float, *, is_short: bool) -> None:
        group.ends[key], group.has_changed = now, True
        if is_short and not group.is_reported:
            del group.ends[key]
