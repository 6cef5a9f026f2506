"""The codes for why a VIP has moved.  The speaker or controller that decides a move reports its code."""

from __future__ import annotations

from enum import StrEnum, auto


class MoveCause(StrEnum):
    """Why a VIP has left its node.  API objects store the values, so these never change."""

    OWNER_FAILED = auto()
    STAND_IN_ENDED = auto()
    """The owner's speaker was away, and the node lost its VIPs although its kernel may still reply."""
    UNHEALTHY = auto()
    """The owner hangs, or has failed a check of its interface, its LAN or its kube-proxy."""
    NO_CANDIDATE = auto()
    FAILED_TESTS = auto()
    MISSED_ORDER = auto()
    HANDED_OVER = auto()
    """The owner's speaker has offered the VIP, usually because it stops."""
    PREFERRED = auto()
    PLACED = auto()
    HASH = auto()
    # The causes of a move that the controller or a user has asked for.  To a speaker, all are `PLACED`.
    CORDON = auto()
    TERMINATING_POD = auto()
    PODS = auto()
    UNDONE = auto()
    """Clients got no replies after a move, so the VIP has returned."""
    USER = auto()
