"""The codes for why a VIP has moved.  The speaker or controller that decides a move reports its code."""

from __future__ import annotations

from enum import StrEnum, auto
from typing import Final


class MoveCause(StrEnum):
    """Why a VIP has left its node.  API objects store the values, so these never change."""

    OWNER_FAILED = auto()
    NO_SPEAKER = auto()
    """Gossip does not know the node on which the VIP is placed, as in a cluster that boots."""
    STAND_IN_ENDED = auto()
    """The owner's speaker was away, and the node lost its VIPs although its kernel may still reply."""
    UNHEALTHY = auto()
    """The owner hangs, or has failed a check of its interface, its LAN or its kube-proxy."""
    NO_CANDIDATE = auto()
    FAILED_TESTS = auto()
    MISSED_ORDER = auto()
    HANDED_OVER = auto()
    """The owner's speaker has offered the VIP, usually because it stops."""
    RETURNED = auto()
    """The placed node was only paused or cut off, so the node that took the VIP over has handed it back."""
    PREFERRED = auto()
    PLACED = auto()
    HASH = auto()
    # The causes of a move that the controller or a user has asked for.  To a speaker, all are `PLACED`.
    CORDON = auto()
    TERMINATING_POD = auto()
    PODS = auto()
    """Only in stored histories; no program makes such a move."""
    UNDONE = auto()
    """Clients got no replies after a move, so the VIP has returned."""
    USER = auto()

    def describe(self, before: str, after: str) -> str:
        """Return the text for a move between these nodes."""
        return _TEXTS[self].format(before=before, after=after)


PLANNED_CAUSES: Final = MoveCause.CORDON, MoveCause.TERMINATING_POD
"""The causes of planned moves.  A speaker reports these to the controller by their names."""
NO_OTHER_OWNER: Final = "no speaker had it, as after an outage of all nodes"
"""The text for a start without a known former owner, as after all speakers were down."""

# Stored histories can lack the codes, and `move_history.py` then recovers them from these texts.
_TEXTS: Final = {
    MoveCause.OWNER_FAILED: "no answer from {before}",
    MoveCause.NO_SPEAKER: "{before}: its speaker is not reachable",
    MoveCause.STAND_IN_ENDED: "the stand-in has ended before the speaker of {before} was back",
    MoveCause.UNHEALTHY: "{before}: it has failed a health check",
    MoveCause.NO_CANDIDATE: "{before}: it may no longer announce the address",
    MoveCause.FAILED_TESTS: "{before}: test SYNs failed through it, but not through another node",
    MoveCause.MISSED_ORDER: "{before}: its speaker had missed a change in the API",
    MoveCause.HANDED_OVER: "{before} hands it over",
    MoveCause.RETURNED: "{after} is reachable again, after a pause or a network outage",
    MoveCause.PREFERRED: "preferredNodeSelectors prefers {after}",
    MoveCause.PLACED: "the annotation crier.dev/node names {after}",
    MoveCause.HASH: "MetalLB's election puts {after} first",
    MoveCause.CORDON: "{before} was cordoned or shut down",
    MoveCause.TERMINATING_POD: "the pods on {before} were terminating",
    MoveCause.PODS: "all ready pods were on {after}",
    MoveCause.UNDONE: "clients got no replies through {before}, so the move there was undone",
    MoveCause.USER: "a user set the annotation crier.dev/node",
}
