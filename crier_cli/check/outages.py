"""Finds the Services that would keep an address after a change, but not be announced.  Does no I/O.

The speakers' planners say which nodes announce each Service before and after, and `interfaces.py` whether
these nodes can.
"""

from __future__ import annotations

from collections.abc import Sequence

from allocator.addresses.status_write import addresses_in_status
from crier.election.candidates import ServiceOptions
from crier.kube.model.service import Service
from crier_cli.check.interfaces import NodeInterfaces, Reach, explain_reach
from crier_cli.check.preflight.announcements import ServiceAnnouncement, find_outage
from crier_cli.check.preflight.forecast import Allocation
from crier_cli.check.preflight.metallb import MetallbSetup
from crier_cli.check.preflight.snapshot import Snapshot
from crier_cli.check.preflight.speakers import CrierSpeakers, SpeakerSetup


class AnnouncementChanges:
    """Compares who announces each Service before and after."""

    def __init__(
        self,
        live: Snapshot,
        edited: Snapshot,
        before: Allocation,
        after: Allocation,
        interfaces: NodeInterfaces,
        lb_class: str,
    ) -> None:
        running = MetallbSetup.read(live, lb_class)
        setup = SpeakerSetup(running.nodes, ServiceOptions(lb_class, running.behavior.ignore_exclude_lb))
        self._old, self._new = CrierSpeakers(live, before, setup), CrierSpeakers(edited, after, setup)
        self._before, self._after, self._interfaces = before.services, after.services, interfaces
        self._unknown: set[str] = set()
        """The L2Advertisements whose interfaces decide about a Service, but are not known to exist."""

    def find_outage(self, key: str) -> str:
        """Return why a Service that has addresses before and after would not be announced any more, or ""."""
        old, new = self._before[key], self._after[key]
        if not old.ingress_ips or not new.ingress_ips:
            return ""
        was, will_be = self._old.announce(key), self._new.announce(key)
        # New addresses need new routes, and may be announced in another way.
        is_comparable = new.ingress_ips == old.ingress_ips or not will_be.is_announced
        compared = ServiceAnnouncement(key, has_endpoints=True, before=was, after=will_be)
        if why := find_outage(compared, self._new) if is_comparable else "":
            return why
        if not will_be.layer2 or (not was.layer2 and (will_be.bgp or not was.bgp)):
            return ""
        reached = min(self._list_reach(self._old, old, was.layer2)) if was.layer2 else Reach.LAN
        reaches = self._list_reach(self._new, new, will_be.layer2)
        for address, reach in zip(addresses_in_status(new), reaches, strict=True):
            if reach is Reach.LAN:
                continue
            choices = dict(self._new.list_advertisements(key, will_be.layer2))
            if reach < min(reached, Reach.UNKNOWN):
                return explain_reach(reach, choices.items(), address)
            if reach is Reach.UNKNOWN and choices != dict(self._old.list_advertisements(key, was.layer2)):
                self._unknown.update(each.name for ads in choices.values() for each in ads if each.interfaces)
        return ""

    def _list_reach(self, speakers: CrierSpeakers, service: Service, nodes: Sequence[str]) -> list[Reach]:
        return [
            self._interfaces.find_reach(speakers.list_advertisements(service.key, nodes), address)
            for address in addresses_in_status(service)
        ]

    def is_missing(self, key: str) -> bool:
        """Return whether a Service would have an address that no node announces."""
        if not (service := self._after[key]).ingress_ips:
            return False
        will_be = self._new.announce(key)
        return not will_be.bgp and Reach.NO_INTERFACE in self._list_reach(self._new, service, will_be.layer2)

    def describe_unknown(self) -> list[str]:
        why = "spec.interfaces, because not all speakers report their interfaces"
        return [f"L2Advertisement {name}: {why}" for name in sorted(self._unknown)]
