"""Extracts facts from the message texts of MetalLB's pods and of older pods of Crier.

Current pods report the same facts in fields of their JSON documents and Events, and most functions here use
the field if it is set.  The command `crier` needs both forms during a migration or a rolling update.  If a
check needs a new fact, add a field; do not parse another text.

A `HinderedServices` is its report of why some Services are not announced.  A `Fix` is a remedy whose shell
command depends on the Service, and an Event's `facts` are its annotations.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from bgp_lite.errors import Explanation
from crier.diagnosis.obstacles import Fix
from crier.inspect.bpf_problems import ProblemCode
from crier.inspect.cluster import ClusterState
from crier.inspect.objects import Event
from crier.inspect.speaker_documents import BalancingStatus, HinderedServices, KeepingStatus, Mistake
from crier.kube.model.announcement import LENGTHS, NODE, PROTOCOL, WHY, Announcement
from crier.kube.model.node import EXCLUDE_LABEL
from crier.kube.model.states import ERROR
from crier.ops.remedies import Remedy

LIKELY_CAUSE: Final = ". Likely cause: "
"""Separates what was observed from its cause, in the explanation of a failed BGP session."""
_COMMAND: Final = re.compile(r"(?:^|: )((?:crictl|crier|echo|ip|kubectl|sysctl|timedatectl) .+)$")
"""Finds the shell command at the end of a remedy."""
_ANNOUNCING: Final = re.compile(r'announcing from node "([^"]{1,253})" with protocol "([a-z0-9]{1,16})"')
"""Finds the node and the protocol in the Event that a speaker writes when it starts to announce a Service."""
_REMOVE_LABEL: Final = re.compile(rf"kubectl label node (\S+) {re.escape(EXCLUDE_LABEL)}-")
"""Finds the node in the command that removes the label which excludes it from load balancers."""
_PEER: Final = re.compile(r'for peer config "[^"]*"/"([^"]*)"')
"""Finds the BGPPeer in MetalLB's message about its Secret."""


def read_remedy(remedy: str, command: str | None = None) -> Remedy:
    """Split a reported remedy into its words and its shell command.  Older pods report no `command`."""
    if command is None:
        command = found[1] if (found := _COMMAND.search(remedy)) else ""
    return Remedy.from_json_fields(remedy, command)


def read_fix(group: HinderedServices) -> Fix | None:
    """Return the `Fix` that a speaker advises.  Older speakers report its text (`value`), not its name."""
    return next((fix for fix in Fix if group.fix == fix.name or group.remedy == fix.value), None)


def read_labeled_node(group: HinderedServices) -> str:
    """Return the node whose exclude label the speaker advises to remove; "" for any other advice."""
    in_command = _REMOVE_LABEL.search(group.remedy)
    return group.labeled_node or (in_command[1] if in_command else "")


def read_problem_code(status: KeepingStatus | BalancingStatus) -> str:
    """Return a problem's code.  For older speakers, tell only what decides its severity and grade."""
    if status.code:
        return status.code
    if status.silent:
        return ProblemCode.SILENT_PEERS
    return ProblemCode.KERNEL_REFUSES if "refuses the BPF program" in status.problem else ProblemCode.OTHER


def read_session_error(error: str, addresses: Iterable[str] = ()) -> Explanation:
    """Split the error text of a BGP session into problem and remedy.

    `addresses` are those of the speaker's node.  The one in the text becomes the placeholder `{local}`, so
    that the same error on several nodes gives equal results.
    """
    local = ""
    for address in filter(None, addresses):
        error, count = re.subn(rf"(?<![\w.:]){re.escape(address)}(?![\w:]|\.\d)", "{local}", error)
        if count:
            local = address
            break
    problem, _, remedy = error.partition(". Remedy: ")
    # These words in the remedy show that a setting on the speaker's side can be wrong.
    concerns_local_settings = bool(re.search(r"\b(here|address)\b", remedy))
    # A likely cause is a guess, unless the router itself has sent the error.
    is_guess = LIKELY_CAUSE in problem and not problem.startswith("the router sent")
    return Explanation(problem, remedy, concerns_local_settings, local, is_guess)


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
