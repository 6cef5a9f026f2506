"""Defines the Events which say that a node has begun to announce a Service, or that none does any more.

A speaker writes the Event's message for people, and the same facts into its annotations. The command `crier`
reads the annotations.  MetalLB's speakers write only the message, in the same form.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

BEGAN: Final = "nodeAssigned"
"""The Event's reason when a node starts to announce a Service.  It is the same as MetalLB's."""
ENDED: Final = "notAnnounced"
"""The Event's reason when no node announces a Service any more."""
NODE: Final = "crier.dev/node"
PROTOCOL: Final = "crier.dev/protocol"
WHY: Final = "crier.dev/why"
CAUSE: Final = "crier.dev/cause"
"""On the Events about a move: its `MoveCause`."""
REMOVED_BY: Final = "crier.dev/removed-by"
"""On the controller's Event about undone writes: the client, if that has undone only annotations."""
LENGTHS: Final[Mapping[str, int]] = {NODE: 253, PROTOCOL: 16, WHY: 1000, CAUSE: 32, REMOVED_BY: 200}
"""The annotations, and the largest number of characters that is read of each."""


class Announcement(Struct, frozen=True):
    """The fact that a node has begun to announce a Service."""

    node: str
    protocol: str = "layer2"
    """`layer2` or `bgp`."""
    why: str = ""
    """Why the node has begun; "" if it is not known."""
    cause: str = ""
    """The `MoveCause`; "" if the address is new, or the cause is not known."""

    @property
    def text(self) -> str:
        """The message of the Event.  MetalLB's tests read the node's name between the first quotes."""
        message = f'announcing from node "{self.node}" with protocol "{self.protocol}"'
        return message + (f": {self.why}" if self.why else "")

    @property
    def facts(self) -> dict[str, str]:
        """The annotations of the Event."""
        facts = {NODE: self.node, PROTOCOL: self.protocol, WHY: self.why, CAUSE: self.cause}
        return {name: value for name, value in facts.items() if value}


def pick_facts(annotations: Mapping[str, str] | None) -> dict[str, str]:
    """Return the declared annotations of an Event, cut to their limits, because any user can write it."""
    return {name: value[:most] for name, most in LENGTHS.items() if (value := (annotations or {}).get(name))}
