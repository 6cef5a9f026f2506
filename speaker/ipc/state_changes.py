"""Shortens a message to the speaker's data plane process to the VIPs that have changed.

The control plane process sends the *desired state*, which lists all VIPs.  If one of 10,000 has changed, the
data plane should not have to decode them all.  Only `grouped.vips` can be shortened: the VIPs that share
their candidate nodes with others.  If anything else differs, such as the nodes, the whole state is sent.
"""

from __future__ import annotations

from msgspec.structs import replace

from speaker.ipc.messages import DesiredState, DesiredStateChanges
from speaker.ipc.sorted_vips import MAX_CHANGES, find_changed_addresses, find_entries


def shorten_to_changes(
    before: DesiredState | None, after: DesiredState
) -> DesiredState | DesiredStateChanges:
    """Return the message that takes a data plane from the state `before` to the state `after`."""
    # `after.vips` are VIPs with their own lists of candidates, which a message of changes cannot carry.
    if before is None or after.vips or _without_vips(before) != _without_vips(after):
        return after
    vips = after.grouped.vips
    changed = sorted(find_changed_addresses(before.grouped.vips, vips))
    if len(changed) > MAX_CHANGES:
        return after
    # An address may have several entries.  A changed address without any is removed by the data plane.
    entries = tuple(entry for address in changed for entry in find_entries(vips, address))
    return DesiredStateChanges(after.generation, before.generation, tuple(changed), entries)


def _without_vips(state: DesiredState) -> DesiredState:
    """Return the state without the parts that may differ: `grouped.vips` and the serial number."""
    return replace(state, generation=0, grouped=replace(state.grouped, vips=()))
