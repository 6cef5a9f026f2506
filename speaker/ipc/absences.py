"""The data plane's conclusions about missing nodes, and about this node's own network.

`dataplane/peers/missing_node.py` and `roll_call.py` draw them.  Each feature maps them to its own steps.
"""

from __future__ import annotations

from enum import Enum
from typing import Annotated, Final, TypeAlias

import msgspec

HEARTBEAT: Final = 1.0
"""Seconds between a speaker's checks for its own pause, which can be that much longer than counted."""
MAX_COUNT: Final = (1 << 32) - 1

_Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=MAX_COUNT)]


class OwnSide(Enum):
    """Says whether the silence of a peer is the peer's fault."""

    CONNECTED = "connected"
    """It is.  Only now does `--connection-wait` count."""
    CUT_OFF = "cut-off"
    """This speaker has no proof that its own network works."""
    REJOINING = "rejoining"
    """Its network works again, but some nodes are not back yet.  Their switch ports may just be late."""


class NodeState(Enum):
    """What has become of a missing node.  An absence ends in one of the last four states."""

    AWAY = "away"
    """Only its speaker is missing, as during an upgrade.  The node keeps its VIPs."""
    HUNG = "hung"
    """Its kernel replies, but its programs stand still."""
    STOPPING = "stopping"
    """Its kernel replies, but its speaker has ended, and its pods may be ending, too."""
    SILENT = "silent"
    """Nothing replies.  Only steps that can be undone may follow."""
    DEAD = "dead"
    """It has been silent for `--connection-wait`."""
    REPLYING = "replying"
    """It was silent, and replies again without a speaker, as during a boot."""
    UNPLUGGED = "unplugged"
    """Its speaker runs, but has lost an interface."""
    RETURNING = "returning"
    """Its speaker is back.  Gossip may not have brought that speaker's boot ID yet."""
    RETURNED = "returned"
    """It is back, and has not rebooted."""
    REBOOTED = "rebooted"
    """It is back with another boot ID, so its former pods and connections are gone."""
    UNWATCHED = "unwatched"
    """It has replied for long without a speaker, and Kubernetes sees no fault.  It counts as working."""
    REMOVED = "removed"
    """It is dead, and its Node is deleted."""


DEAD_STATES: Final = {NodeState.DEAD, NodeState.REMOVED}
ENDED_STATES: Final = {NodeState.RETURNED, NodeState.REBOOTED, NodeState.UNWATCHED, NodeState.REMOVED}


class Absence(msgspec.Struct, frozen=True, gc=False):
    """One time in which a node is missing."""

    node: str
    state: NodeState
    id: int = 0
    """Tells this absence from the node's earlier ones."""
    is_overdue: bool = False
    """True once the fault has lasted for `--connection-wait`, even if the node's kernel has replied."""


class Interruptions(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """How often a speaker has stood still or was cut off, and for at least how long the last time."""

    pauses: _Count = 0
    pause_ms: _Count = 0
    outages: _Count = 0
    outage_ms: _Count = 0
