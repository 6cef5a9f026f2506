"""Finds facts in the sentences of MetalLB and of older pods.  Today's pods pass them in fields.

If a check needs a new fact, add a field.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from bgp_lite.errors import Explanation
from crier.diagnosis.obstacles import Fix
from crier.inspect.cluster import ClusterState
from crier.inspect.objects import Event
from crier.inspect.speaker_documents import HinderedServices, Mistake
from crier.kube.model.announcement import LENGTHS, NODE, PROTOCOL, WHY, Announcement
from crier.kube.model.errors import find_object
from crier.kube.model.states import ERROR
from crier.ops.remedies import Remedy

_COMMAND: Final = re.compile(r"(?:^|: )((?:crictl|crier|echo|ip|kubectl|sysctl|timedatectl) .+)$")
_ANNOUNCING: Final = re.compile(r'announcing from node "([^"]{1,253})" with protocol "([a-z0-9]{1,16})"')
_PEER: Final = re.compile(r'for peer config "[^"]*"/"([^"]*)"')
"""Finds the BGPPeer in MetalLB's message about its Secret."""


def read_remedy(remedy: str, command: str | None = None) -> Remedy:
    """Return the remedy of a document.  Older ones do not have its command in a field."""
    if command is None:
        command = found[1] if (found := _COMMAND.search(remedy)) else ""
    return Remedy.read(remedy, command)


def read_fix(group: HinderedServices) -> Fix | None:
    return next((fix for fix in Fix if group.fix == fix.name or group.remedy == fix.value), None)


def read_session_error(error: str, addresses: Iterable[str] = ()) -> Explanation:
    """Divide a text of `bgp_lite` into its parts.  `addresses`: those of the speaker's node."""
    local = ""
    for address in filter(None, addresses):
        error, count = re.subn(rf"(?<![\w.:]){re.escape(address)}(?![\w:]|\.\d)", "{local}", error)
        if count:
            local = address
            break
    problem, _, remedy = error.partition(". Remedy: ")
    is_here = bool(re.search(r"\b(here|address)\b", remedy))
    is_guess = ". Likely cause: " in problem and not problem.startswith("the router sent")
    return Explanation(problem, remedy, is_here, local, is_guess)


def read_mistake(message: str, cluster: ClusterState) -> Mistake:
    """Read the message of a ConfigurationState.  It names the object, but not its kind."""
    text = message.removeprefix(ERROR)
    if peer := _PEER.search(text):
        return Mistake(text, "BGPPeer", peer[1])
    name = find_object(text)
    kinds = ["BGPAdvertisement" for each in cluster.bgp_advertisements if each.name == name]
    kinds += ["BGPPeer" for each in cluster.peers if each.name == name]
    return Mistake(text, kinds[0], name) if len(kinds) == 1 else Mistake(text)


def read_announcement(event: Event) -> Announcement | None:
    """Return None if the Event does not name a node."""
    facts, text = event.facts, event.message
    if facts.get(NODE):
        return Announcement(facts[NODE], facts.get(PROTOCOL, "layer2"), facts.get(WHY, ""))
    match = _ANNOUNCING.search(text)
    return match and Announcement(match[1], match[2], text[match.end() :].removeprefix(": ")[: LENGTHS[WHY]])


def read_summary(event: Event) -> str:
    return event.facts.get(WHY) or event.message.partition(".  ")[0]
