"""Deletes the conntrack entries of flows that kube-proxy has sent to an avoided pod, and that have no reply.

The next packet of such a flow then takes the detour.  So does a new connection that reuses its source port.
A flow that has had a reply stays, because it works again if the node has only paused.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from crier.net import conntrack
from crier.net.conntrack import IPS_SEEN_REPLY, EntryKey
from speaker.features.dead_nodes.plan import Detour, Frontend


def delete_unreplied(detours: Mapping[Frontend, Detour]) -> None:
    """Read the conntrack table once for each IP version, and delete these entries.  Raises OSError."""
    for version, size in ((4, 4), (6, 16)):
        if vips := {each.address for each in detours if len(each.address) == size}:
            conntrack.delete(_find_unreplied(detours, vips, version))


def _find_unreplied(detours: Mapping[Frontend, Detour], vips: set[bytes], version: int) -> Iterator[EntryKey]:
    for body in conntrack.dump(version, conntrack.select_status(IPS_SEEN_REPLY, 0)):
        if conntrack.peek_original_destination(body, version) not in vips:
            continue
        entry = conntrack.decode(body, version)
        if entry is None or entry.status & IPS_SEEN_REPLY:
            continue
        first = entry.original
        detour = detours.get(Frontend(first.destination, first.protocol, first.destination_port))
        if detour is not None and entry.reply.source in detour.avoided:
            yield EntryKey(version, entry.encoded_original, entry.zone, entry.id)
