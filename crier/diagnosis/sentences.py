"""Finds facts in sentences: those of MetalLB, of older pods, and of `bgp_lite`.

No other module searches a text.  If a check needs a new fact, add a field to the pod's document.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from crier.diagnosis.obstacles import Fix
from crier.inspect.cluster import ClusterState
from crier.inspect.speaker_documents import HinderedServices
from crier.ops.remedies import Remedy, edit

_COMMAND: Final = re.compile(r"(?:^|: )((?:crictl|crier|echo|ip|kubectl|sysctl|timedatectl) .+)$")
_PREFIX: Final = "configuration error: "
_POOL_FIELD: Final = re.compile(r"spec\.(addresses|autoAssign|avoidBuggyIPs|serviceAllocation)")
_PEER: Final = re.compile(r'for peer config "[^"]*"/"([^"]*)"')
"""Finds the BGPPeer in MetalLB's message about its Secret."""
UNKNOWN: Final = "the cause is unknown: read the router's log, and compare its settings with the BGPPeer"
OWN: Final = "\0"


def read_remedy(remedy: str, command: str | None = None) -> Remedy:
    """Return the remedy of a document.  Older ones do not have its command in a field."""
    if command is None:
        command = found[1] if (found := _COMMAND.search(remedy)) else ""
    return Remedy.read(remedy, command)


def read_fix(group: HinderedServices) -> Fix | None:
    return next((fix for fix in Fix if group.fix == fix.name or group.remedy == fix.value), None)


def read_session_error(error: str, namespace: str, peer: str) -> tuple[str, Remedy]:
    """Divide a text of `bgp_lite` into what is wrong and the remedy, which says "here" for this end.

    If the BGPPeer `peer` can be wrong, the remedy has the command that opens it.
    """
    text, _, words = error.partition(". Remedy: ")
    words = words or UNKNOWN
    is_ours = re.search(r"\b(here|address|BGPPeer)\b", words)
    return text, Remedy(words, edit("bgppeers", namespace, peer) if is_ours else "")


def hide_address(error: str, addresses: Iterable[str]) -> tuple[str, str]:
    """Replace a node's own address with `OWN`, so that the errors of nodes are equal.  Return it, too."""
    for address in addresses:
        text, count = re.subn(rf"(?<![\w.:]){re.escape(address)}(?![\w:]|\.\d)", OWN, error)
        if count:
            return text, address
    return error, ""


def read_mistake(problem: str, cluster: ClusterState) -> tuple[str, Remedy]:
    """Return the text and the remedy for the message of a ConfigurationState.

    The message begins with the name of the object, but does not name its kind.
    """
    text, until = problem.removeprefix(_PREFIX), "until then, its last valid version is in use"
    peer = _PEER.search(text)
    name = peer[1] if peer else text.partition(": ")[0]
    objects = {
        "ipaddresspool": cluster.pools.values(),
        "l2advertisement": cluster.l2_advertisements,
        "bgpadvertisement": cluster.bgp_advertisements,
        "bgppeer": cluster.peers,
    }
    kinds = [kind for kind, found in objects.items() if any(each.name == name for each in found)]
    if len(kinds) > 1:
        is_pool = bool(_POOL_FIELD.search(text.partition(";")[0]))
        kinds = [
            kind for kind in kinds if (kind == "bgppeer" if peer else (kind == "ipaddresspool") == is_pool)
        ]
    if not kinds:
        return text, Remedy(f"correct the object that the message names; {until}")
    return text, Remedy(f"correct it; {until}", edit(kinds[0], cluster.namespace, name))


def first_sentence(message: str) -> str:
    return message.partition(".  ")[0]
