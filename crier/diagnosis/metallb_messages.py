"""Extracts facts from the texts that MetalLB's pods write to Events and ConfigurationStates.

Crier's pods report the same facts in fields, such as an Event's `facts` (its annotations).  The command
`crier` needs both forms during a migration.  If a check needs a new fact, add a field; do not parse a text.
"""

from __future__ import annotations

import re
from typing import Final

from crier.documents.speaker_documents import Mistake
from crier.inspect.cluster import ClusterState
from crier.inspect.objects import Event
from crier.kube.model.announcement import LENGTHS, NODE, PROTOCOL, WHY, Announcement
from crier.kube.model.states import ERROR

_ANNOUNCING: Final = re.compile(r'announcing from node "([^"]{1,253})" with protocol "([a-z0-9]{1,16})"')
"""Finds the node and the protocol in the Event that a speaker writes when it starts to announce a Service."""
_PEER: Final = re.compile(r'for peer config "[^"]*"/"([^"]*)"')
"""Finds the BGPPeer in MetalLB's message about its Secret."""


def read_mistake(message: str, cluster: ClusterState) -> Mistake:
    """Parse the error message of a ConfigurationState, which names the invalid object, but not its kind."""
    text = message.removeprefix(ERROR)  # "configuration error: "
    if peer := _PEER.search(text):
        return Mistake(text, "BGPPeer", peer[1])
    # The text has the form `NAME: FIELD: TEXT`.
    name = text.partition(": ")[0]
    # The kind is known only if exactly one object has this name.
    kinds = ["BGPAdvertisement" for each in cluster.bgp_advertisements if each.name == name]
    kinds += ["BGPPeer" for each in cluster.peers if each.name == name]
    return Mistake(text, kinds[0], name) if len(kinds) == 1 else Mistake(text)


def read_announcement(event: Event) -> Announcement | None:
    """Return which node started to announce a Service, and why; None if the Event names no node."""
    facts, text = event.facts, event.message
    if facts.get(NODE):
        return Announcement(facts[NODE], facts.get(PROTOCOL, "layer2"), facts.get(WHY, ""))
    match = _ANNOUNCING.search(text)  # the reason follows, and is cut to the length limit of its annotation
    return match and Announcement(match[1], match[2], text[match.end() :].removeprefix(": ")[: LENGTHS[WHY]])


def read_summary(event: Event) -> str:
    """Return the reason that an Event gives, or else the first sentence of its message."""
    return event.facts.get(WHY) or event.message.partition(".  ")[0]
