"""The kinds of harm that the checker finds."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from lab.nemesis.flows import Flow
from lab.nemesis.history import Frame


class Breach(StrEnum):
    ENDED = "a connection has ended, and no node that it needs was dead or silent for long"
    MOVED = "a UDP flow has changed its pod, and its owner and serving node were healthy"
    LOST = "a packet is lost, and its owner and serving node were healthy"
    STRANGER = "a pod has sent from another address than that of its Service"
    UNSETTLED = "at rest, a VIP has not one owner that serves it"
    DIED = "a program has ended by itself"


class Harm(NamedTuple):
    at: float
    breach: Breach
    detail: str
    flow: Flow | None = None
    needs: frozenset[str] = frozenset()
    """The nodes that the flow needed."""
    request: Frame | None = None
    """The packet that is lost, or the last one before the harm."""
