"""Collects the VIPs of all Services for the desired state, and updates only those that changed.

The *desired state* is the list of VIPs for the speaker's data plane process.  An *entry* (`GroupedVip`) is an
address with the rules for its *candidates*, the nodes that may own it.  A *Local* Service has
externalTrafficPolicy Local: its `only_on` lists the nodes with endpoints, and is None for other Services.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from crier.election.owner import find_only_node
from speaker.ipc.messages import GroupedVip
from speaker.ipc.sorted_vips import replace_entries


class VipTable:
    """The VIP entries of the desired state, which are updated one Service at a time."""

    def __init__(self) -> None:
        self.vips: tuple[GroupedVip, ...] = ()
        """The VIPs, sorted by address.  Services that share an address and its rules share one entry."""
        self._by_service: dict[str, dict[str, GroupedVip]] = {}
        """For each address, the VIP of each Service that has it."""
        self._changed: set[str] = set()
        """The addresses whose entries must be merged again."""

    def replace(self, service: str, before: tuple[GroupedVip, ...], after: tuple[GroupedVip, ...]) -> None:
        """Replace the VIPs of one Service.  `merge_changes` updates `vips`."""
        if before == after:
            return
        for vip in before:
            del self._by_service[vip.address][service]
            self._changed.add(vip.address)
        for vip in after:
            self._by_service.setdefault(vip.address, {})[service] = vip
            self._changed.add(vip.address)

    def merge_changes(self, find_created: Callable[[str], str]) -> None:
        """Update `vips` after some calls of `replace`.  `find_created` returns a Service's `created`."""
        if not self._changed:
            return
        merged: list[GroupedVip] = []
        for address in sorted(self._changed):
            if by_service := self._by_service[address]:
                merged += _prefer_common_nodes(_merge(by_service), find_created)
            else:
                del self._by_service[address]
        # Replace the entries of the changed addresses, and remove the addresses that no Service has.
        self.vips = replace_entries(self.vips, merged, self._changed.difference(self._by_service))
        self._changed.clear()


def _merge(by_service: Mapping[str, GroupedVip]) -> tuple[GroupedVip, ...]:
    """Return one entry for all Services whose VIPs differ in nothing else, sorted by the Services."""
    if len(by_service) == 1:
        return tuple(by_service.values())
    only_pod_node = find_only_node({vip.only_pod_node for vip in by_service.values()})
    doubts = tuple(dict.fromkeys(doubt for _, vip in sorted(by_service.items()) for doubt in vip.doubts))
    has_client_sessions = any(vip.has_client_sessions for vip in by_service.values())
    services: dict[GroupedVip, list[str]] = {}
    for service, vip in sorted(by_service.items()):
        rules = msgspec.structs.replace(
            vip,
            services=(),
            only_pod_node=only_pod_node,
            doubts=doubts,
            has_client_sessions=has_client_sessions,
        )
        services.setdefault(rules, []).append(service)
    return tuple(msgspec.structs.replace(vip, services=tuple(names)) for vip, names in services.items())


def _prefer_common_nodes(
    entries: tuple[GroupedVip, ...], find_created: Callable[[str], str]
) -> tuple[GroupedVip, ...]:
    """Order the entries of Local Services whose pods differ.  The first one with a live candidate counts.

    For example, `dns` has pods on node-1 and node-2, and the newer `mail` on node-2 and node-3.  Then the
    first entry has only node-2, which serves both.  If that node fails, the entry of `dns` counts next.
    Older Services go first, so a new Service cannot draw the address away from the pods of an older one.
    """
    if all(each.only_on == entries[0].only_on for each in entries):
        return entries
    by_age = sorted(entries, key=lambda each: min(map(find_created, each.services)))
    local = [each for each in by_age if each.only_on]
    if not local:
        return entries
    # Intersect the nodes of the Local entries, from the oldest on, and skip an entry that shares none.
    # `narrowed` is the last entry that has made the set smaller.  It goes first, limited to the common nodes.
    narrowed, common = local[0], set(local[0].only_on or ())
    for entry in local[1:]:
        # An entry that has all common nodes stays whole: its other nodes take over if these cannot serve.
        both = common.intersection(entry.only_on or ())
        if both and both != common:
            narrowed, common = entry, both
    by_age.remove(narrowed)
    return msgspec.structs.replace(narrowed, only_on=tuple(sorted(common))), *by_age
