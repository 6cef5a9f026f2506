"""Remembers when this speaker lost and regained each node, and counts its side of a partition.  Does no I/O.

A partition leaves a VIP with an owner on each side, and the larger side keeps it.  But the two owners meet
only when the partition is over, and both reach all speakers again.  So each counts from its history.

For example, of five nodes, node-5 has been dead for a minute when a switch separates node-1 and node-2 from
node-3 and node-4.  `count_side` on node-1 returns 2 of 4, because node-5 belongs to neither side.

The count is about the LAN of one VIP.  A node whose speaker is down counts as reached only if its kernel
replies on that LAN, because a node that has lost its cable may still reach all kernels on a second
LAN.  An argument `interfaces` selects the local interfaces on the VIP's LAN; None means all.  `LONG_AGO` and
`NEVER` are minus and plus infinity.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from crier.ops.dicts import put_as_newest
from speaker.dataplane.l2.links import Interfaces, is_selected
from speaker.dataplane.ownership.timers import LONG_AGO, NEVER
from speaker.ipc.connectivity import Connectivity

CONVERGENCE_TIME: Final = 1.0
"""Seconds in which a speaker notices all losses of one partition, or all returns after it."""
MAX_CHANGES: Final = 8
"""Number of changes that are remembered for each node."""
MAX_NODES: Final = 8192
"""Number of nodes that are remembered.  Gossip may have forgotten them."""


class Outage(NamedTuple):
    """The last period in which this speaker did not reach a node."""

    began: float
    """`LONG_AGO` if this speaker had never reached it before."""
    ended: float
    """`NEVER` if the node is still missing."""

    def is_recent(self, now: float) -> bool:
        """Return whether the node has come back only a moment ago, or not at all."""
        return now < self.ended + CONVERGENCE_TIME


class _Change(NamedTuple):
    at: float
    speaker_runs: bool
    interfaces: tuple[str, ...]
    """The local interfaces on which the node's kernel replies while its speaker is away."""


def is_on_lan(replying: Iterable[str], interfaces: Interfaces) -> bool:
    """Return whether one of the interfaces on which a kernel is `replying` is among a VIP's `interfaces`."""
    return any(is_selected(name, interfaces) for name in replying)


class NodeHistory:
    """Keeps the last changes of each node's reachability."""

    def __init__(self, me: str) -> None:
        self._me = me
        self._changes: dict[str, tuple[_Change, ...]] = {}
        """The changes by node.  The node that has changed last stands last."""

    def note(self, name: str, now: float, *, speaker_runs: bool, interfaces: Iterable[str]) -> None:
        """Store how this speaker reaches a node from now on."""
        earlier = self._changes.get(name, ())
        changes = (*earlier[1 - MAX_CHANGES :], _Change(now, speaker_runs, tuple(interfaces)))
        put_as_newest(self._changes, name, changes, MAX_NODES)

    def find_last_outage(self, name: str, interfaces: Interfaces) -> Outage:
        """Return the last period in which a node was missing on these interfaces."""
        began, ended = LONG_AGO, NEVER
        for change in self._changes.get(name, ()):
            if change.speaker_runs or (change.interfaces and is_on_lan(change.interfaces, interfaces)):
                # The node was reached.  The first such change ends the outage.
                ended = min(ended, change.at)
            elif ended < NEVER:
                # The node was lost after it had been reached, so a new outage begins.
                began, ended = change.at, NEVER
        return Outage(began, ended)

    def count_side(
        self, speakers: Collection[str], rival: str | None, interfaces: Interfaces, now: float
    ) -> Connectivity:
        """Count this speaker's side, among the nodes that were alive when the partition began.

        The partition began with the loss of `rival`, the VIP's owner on the other side; if that is None, with
        the last loss.  A node that had failed before belongs to no side.  If it counted, both halves would be
        minorities.
        """
        outages = {
            name: self.find_last_outage(name, interfaces)
            for name in speakers
            if name not in (self._me, rival)
        }
        missed = [outage for outage in outages.values() if outage.is_recent(now)]
        if rival is None:
            began = max((outage.began for outage in missed), default=now)
        else:
            rival_outage = self.find_last_outage(rival, interfaces)
            began = rival_outage.began if rival_outage.is_recent(now) else now
        # This speaker, and all nodes that it has not missed recently.
        own_side = 1 + len(outages) - len(missed)
        # A missed node was on the other side if it has returned, or was lost when the partition began or
        # later.
        other_side = sum(
            outage.ended < NEVER or outage.began >= began - CONVERGENCE_TIME for outage in missed
        )
        return Connectivity(reached=own_side, known=own_side + other_side + (rival is not None))
