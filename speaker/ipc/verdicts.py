"""Defines a *verdict*: what one speaker has found out about a VIP on another node.

A control plane makes it (`features/serving` or `egress`), and its data plane gossips it to all speakers.
Their elections obey it until it expires (`speaker/dataplane/ownership/verdicts.py`).
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Final

import msgspec

MAX_LIFETIME: Final = 600
"""Seconds after which any verdict has expired."""
FAILS_TESTS: Final = "test SYNs failed through it, but not through another node"
"""The text for the kind `FAILS`."""

_Text = Annotated[str, msgspec.Meta(max_length=253)]


class VerdictKind(IntEnum):
    """What a verdict says about the node.  The numbers are a part of the gossip protocol."""

    FAILS = 1
    """The VIP fails through the node, and works through another one."""
    RECOVERED = 2
    """The VIP works through the node again, which is still a little doubtful for it."""
    SERVES = 3
    """The VIP works through the node, although the node's speaker has crashed."""
    MUST_LEAVE = 4
    """The node has missed a change in the API: it cannot check an order, or has no speaker that learns the
    source ports of egress SNAT."""
    ORDER = 5
    """The API says that the VIP should leave the node.  Only the node's own control plane reads this."""


class NodeVerdict(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A verdict.  It replaces the last one about the same VIP and node.  Add new fields at the end."""

    address: _Text
    node: _Text
    kind: VerdictKind
    author: _Text
    lifetime: Annotated[int, msgspec.Meta(ge=0, le=MAX_LIFETIME)]
    """Seconds for which it counts, unless its author repeats it."""
    successor: _Text = ""
    """The node that should take the VIP from `node`; "" if the VIP should stay."""
    is_for_cordon: bool = True
    """For an order: False if the node may no longer have the VIP at all."""
    blames_node: bool = False
    """For a failure: True if no SYN has reached pods that work through another node.  No fault of the Service
    explains that, so other VIPs avoid the node, too."""
