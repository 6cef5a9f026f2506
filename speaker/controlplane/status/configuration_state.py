"""Decides what to write to this speaker's ConfigurationState, `speaker-<node>`.  Does no I/O.

The object's status says whether the speaker can use the newest configuration.  The speaker publishes facts
about its node, such as its addresses, in a Lease.  While an earlier version of Crier runs that does not read
this Lease, the ConfigurationState has the same facts as annotations.
"""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import ip_network
from typing import Any, Final, TypeAlias

from crier.election.subnets import LOST
from crier.kube.model import node_subnets
from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.names import name_annotation, shorten_to_label_value, speaker_object_name
from crier.kube.model.node_addresses import format_annotation
from crier.kube.model.node_subnets import NodeSubnet
from crier.kube.model.pool import PoolIndex
from crier.kube.model.states import (
    COMPONENT_LABEL,
    ERROR,
    MAX_MESSAGE,
    NODE_NAME_LABEL,
    UNKNOWN_ERROR,
    Condition,
    ConfigurationState,
    PublishedFacts,
    make_validity_condition,
    summarize_conditions,
)
from speaker.controlplane.status.service_statuses import PodReference
from speaker.ipc.messages import NodeAddresses

CONDITION: Final = "configReconcilerValid"
"""The type of the status condition.  This name and the two field managers are MetalLB's."""
FIELD_MANAGER: Final = "configReconciler"  # writes the condition
RESULT_FIELD_MANAGER: Final = "configurationStateReconciler"  # writes the result and the error summary


def with_problems(condition: Condition, problems: str) -> Condition:
    """Return a condition that also contains these problems of the configuration, if there are any."""
    if not problems:
        return condition
    # `make_validity_condition` makes a condition from an error text, and puts `ERROR` in front of it.
    earlier_problems = condition.message.removeprefix(ERROR)
    return make_validity_condition(CONDITION, "; ".join(filter(None, (earlier_problems, problems))))


def waiting_condition(why: str) -> Condition:
    """Return the condition for a valid configuration that cannot be used yet."""
    return Condition(CONDITION, "False", UNKNOWN_ERROR, why[:MAX_MESSAGE])


def metallb_error_summary(own: Condition | None, bgp: str) -> str:
    """Return the error summary in MetalLB's words if only BGP objects have errors; "" otherwise.

    The condition lists all errors.  MetalLB reports only the first, and its tests compare the whole summary.
    `own`: the condition without the errors of BGP objects.  `bgp`: MetalLB's text for the first of them.
    """
    return f"{ERROR}{bgp}" if bgp and own and own.status == "True" else ""


def is_current(state: ConfigurationState, condition: Condition, metallb_summary: str = "") -> bool:
    """Return True if the status has this condition, and the result and summary that follow from it.

    The result is Valid or Invalid.  `metallb_summary`, from `metallb_error_summary`, overrides the summary.
    """
    result, summary = summarize_conditions([condition])
    judged = (result.value, metallb_summary or summary)
    return condition in state.conditions and (state.result, state.error_summary) == judged


Annotations: TypeAlias = Mapping[str, str | None]
"""Names and values of annotations; None means that there must be none."""


def make_annotations(
    node: NodeAddresses, pools: PoolIndex, *, in_minority: bool, bgp_sessions: str = ""
) -> Annotations:
    """Return the facts about a speaker's node, as values of annotations.

    They list the node's own addresses that lie in a pool, the subnets that contain an address of a pool, and
    the other subnets of the same interfaces, because a node in one of those is on the same LAN.
    `in_minority`: True if this speaker reaches no majority of the speakers.  `bgp_sessions`: how far this
    node is in restarting its sessions after a change of a BGPPeer, such as `router=pending`.
    """
    interfaces: dict[Address, str] = {}
    for entry in node.addresses:
        address = parse_address(entry.address)
        if pools.pool_containing(address) is not None:
            interfaces[address] = entry.interface
    # A subnet has no `interface` if none of the node's interfaces in it works now.  It is listed as `LOST`.
    subnets = [NodeSubnet(ip_network(entry.subnet), entry.interface or LOST) for entry in node.subnets]
    with_pools = {subnet.interface for subnet in subnets if pools.overlaps(subnet.network)} - {LOST}
    return PublishedFacts(
        node_addresses=format_annotation(interfaces),
        node_subnets=node_subnets.format_annotation(
            subnet for subnet in subnets if pools.overlaps(subnet.network) or subnet.interface in with_pools
        ),
        in_minority=in_minority,
        bgp_sessions=bgp_sessions,
    ).facts


def metadata_patch(
    state: ConfigurationState, pod: PodReference | None, wanted: Annotations | None
) -> dict[str, Any]:
    """Return a merge patch that corrects the owner and the annotations; {} if both are correct.

    `wanted`: the annotations; None if they are not known yet.
    """
    metadata: dict[str, Any] = {}
    if pod is not None and pod.uid not in state.owner_uids:
        metadata["ownerReferences"] = [pod.to_json()]
    existing = state.facts
    if changed := {name: value for name, value in (wanted or {}).items() if value != existing[name]}:
        metadata["annotations"] = changed
    return {"metadata": metadata} if metadata else {}


def new_object(node: str, pod: PodReference | None, wanted: Annotations | None) -> dict[str, Any]:
    """Return a new ConfigurationState without a status.  `wanted`: the annotations, or None if unknown."""
    metadata: dict[str, Any] = {
        "name": speaker_object_name(node),
        "labels": {COMPONENT_LABEL: "speaker", NODE_NAME_LABEL: shorten_to_label_value(node)},
    }
    facts = {name: value for name, value in (wanted or {}).items() if value is not None}
    # A node's name may be too long for the label, so an annotation has it in full then.
    if values := facts | name_annotation(node):
        metadata["annotations"] = values
    if pod is not None:
        metadata["ownerReferences"] = [pod.to_json()]
    return {"metadata": metadata}


def result_patch(condition: Condition, metallb_summary: str = "") -> dict[str, Any]:
    """Return a merge patch that sets the result and the error summary.  See `is_current`."""
    result, summary = summarize_conditions([condition])
    return {"status": {"result": result.value, "errorSummary": metallb_summary or summary or None}}
