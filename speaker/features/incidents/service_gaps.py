"""Finds the *gaps* of Services: times without an announcement, or without a ready pod on a living node.

Does no I/O.  A Service that has never been served has no gap.  Gaps that begin together for the same reason
are one incident.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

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


class _Group(Struct):
    incident: Incident
    """Without its Services and its end."""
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

    def follows(self, incident: Incident) -> bool:
        return any(map(self._unserved.get, incident.services))

    def resume(self, incident: Incident) -> None:
        """Go on with the gaps that the previous speaker has reported."""
        group = _Group(incident, dict(incident.services), is_reported=True)
        self._groups.append(group)
        self._unserved |= {key: group for key, end in group.ends.items() if not end}

    def update(
        self,
        causes: Mapping[str, Cause | None],
        new: AbstractSet[str],
        now: float,
        planned: Container[str] = (),
    ) -> None:
        """Apply the verdicts on some Services.  `new` were not followed so far; `planned` are drained."""
        for key, cause in causes.items():
            if cause is None:
                if group := self._unserved.pop(key, None):
                    self._end(group, key, now, is_short=now < group.incident.begin + MIN_GAP)
                    group.is_end_unknown |= key in new
            elif key not in self._unserved:
                gap = Incident(kind=Kind.SERVICE, cause=cause, begin=now, is_planned=key in planned)
                self._unserved[key] = None if key in new else self._begin(key, gap)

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
            if group.has_changed and group.ends and (is_over or now >= group.incident.begin + SHORT_TIME):
                group.is_reported, group.has_changed = True, False
                end, is_unknown = max(group.ends.values()) if is_over else 0.0, group.is_end_unknown
                self._journal.put(
                    replace(group.incident, end=end, is_end_unknown=is_unknown, services=group.ends)
                )
        self._groups = [each for each in self._groups if not all(each.ends.values())]

    def _begin(self, key: str, gap: Incident) -> _Group:
        young = (each for each in self._groups if gap.begin < each.incident.begin + TOGETHER)
        alike = (each for each in young if replace(each.incident, begin=gap.begin) == gap)
        if (group := next(alike, None)) is None:
            self._groups.append(group := _Group(gap))
        group.ends[key], group.has_changed = 0.0, True
        return group

    def _end(self, group: _Group, key: str, now: float, *, is_short: bool) -> None:
        group.ends[key], group.has_changed = now, True
        if is_short and not group.is_reported:
            del group.ends[key]
