"""The Event which says that a node has begun to announce a Service, or that no node announces it any more.

Speakers write the facts into annotations of the Event, and `crier` reads them there.  The text is for people.
MetalLB's speakers write only the text, in the same form.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

BEGAN: Final = "nodeAssigned"
"""The reason of the Event for the begin.  It is MetalLB's name."""
ENDED: Final = "notAnnounced"
"""The reason of the Event for the end."""
NODE: Final = "crier.dev/node"
PROTOCOL: Final = "crier.dev/protocol"
WHY: Final = "crier.dev/why"
LENGTHS: Final[Mapping[str, int]] = {NODE: 253, PROTOCOL: 16, WHY: 1000}
"""The annotations, and the largest number of characters that is read of each."""


@dataclass(frozen=True, slots=True)
class Announcement:
    """A node announces a Service."""

    node: str
    protocol: str = "layer2"
    """`layer2` or `bgp`."""
    why: str = ""
    """Why the node has begun; "" if it is not known."""

    @property
    def text(self) -> str:
        """The message of the Event.  MetalLB's tests read the node's name between the first quotes."""
        message = f'announcing from node "{self.node}" with protocol "{self.protocol}"'
        return message + (f": {self.why}" if self.why else "")

    @property
    def facts(self) -> dict[str, str]:
        """The annotations of the Event."""
        return {NODE: self.node, PROTOCOL: self.protocol, **({WHY: self.why} if self.why else {})}


def pick_facts(annotations: Mapping[str, str] | None) -> dict[str, str]:
    """Return the facts among the annotations of an Event.  Any user can write other ones, of any size."""
    return {name: value[:most] for name, most in LENGTHS.items() if (value := (annotations or {}).get(name))}
