"""Words why no node may announce a Service (an *obstacle*), and chooses the kind of remedy.

Typical obstacles are a missing advertisement, no ready pod, or node selectors that exclude every node.  Each
speaker finds the reason while it selects a Service's candidate nodes (`crier.election`).  It words the reason
with this module, and reports it in `/status` as a `HinderedServices`, once for all Services that have it.
The command `crier` later adds the shell command for the Service in question (`checks/vip/unannounced.py`).

In the election's `decision`, the `objection` is the reason that applies to the whole Service, and `excluded`
has the reason for each single node.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final

from crier.documents.speaker_documents import HinderedServices
from crier.election.candidates import Exclusion, L2Objection, NodeExclusion, ServiceDecision, WithoutSpeaker
from crier.election.reasons import Limit, NotAnnounceable, ServedByNode, UsedByNode
from crier.election.subnets import OutsideSubnet
from crier.kube.model.node import EXCLUDE_LABEL
from crier.ops.remedies import Remedy, format_command
from crier.ops.text import short_list
from crier.policy.node_addresses import STOP_COPYING, NodeAddress


class Fix(Enum):
    """A remedy whose shell command depends on the Service, so that `crier` adds it, not the speaker.

    Speakers report the member's name.
    """

    ADVERTISE = "create an L2Advertisement"
    ROUTE = "create a BGPAdvertisement"
    SELECT_NODES = "correct spec.nodeSelectors"
    START_PODS = "start pods that its selector matches, or repair those that are not ready"
    MOVE_PODS = "start its pods, or set externalTrafficPolicy to Cluster"
    ADD_TO_POOL = "add its addresses to an IPAddressPool"
    ROUTE_FROM_NODES = (
        "correct nodeSelectors or ipAddressPools of the BGPAdvertisement, or create another one"
    )
    ROUTE_TO_PEERS = "correct spec.peers of the BGPAdvertisement"
    PEER_WITH_NODES = "create a BGPPeer for these nodes, or correct spec.nodeSelectors of one"
    DEFINE_COMMUNITIES = "define them in a Community, or correct spec.communities"
    PEER_WITH_FAMILY = (
        "set spec.dualStackAddressFamily of the BGPPeer, or create a BGPPeer with an address of this family"
    )
    ASK = "read the reason of each node"
    """No speaker has named a cause, so the user must look at the details of `crier why`."""


USE_NODE_SUBNET: Final = "use addresses of the nodes' subnet, or give a node an address in that of the VIP"
_ANOTHER_ADDRESS: Final = "remove it from the IPAddressPool, and give the Service another address"
_REMEDIES: Final[Mapping[object, Fix | Remedy]] = {
    NotAnnounceable.OTHER_CLASS: Remedy("set its loadBalancerClass to that of the speakers' --lb-class"),
    NotAnnounceable.NO_CONFIGURATION: Remedy("find the invalid object", format_command("crier", "doctor")),
    NotAnnounceable.INVALID_ADDRESS: Remedy("find the program that writes its status"),
    NotAnnounceable.NOT_IN_POOL: Fix.ADD_TO_POOL,
    UsedByNode: Remedy(_ANOTHER_ADDRESS),
    Limit.TOO_MANY_VIPS: Remedy("delete some of the Services of this namespace"),
    L2Objection.NO_ADVERTISEMENT: Fix.ADVERTISE,
    L2Objection.NO_ENDPOINT: Fix.START_PODS,
    NodeExclusion.NOT_SELECTED: Fix.SELECT_NODES,
    NodeExclusion.NO_LOCAL_ENDPOINT: Fix.MOVE_PODS,
    OutsideSubnet: Remedy(USE_NODE_SUBNET),
}
"""The remedy for each reason of the election, by the reason's value or its class."""


def find_remedy(reason: object, node: str = "") -> Fix | Remedy:
    """Return the remedy for a reason why the election refuses a Service, or excludes the node `node`."""
    match reason:
        case Fix():
            return reason
        # The VIP is also a node's own address, but not the main one that its kubelet reports.
        case UsedByNode(user=NodeAddress(node=user_node, is_from_kubelet=False)):
            copier = f"stop a program that adds it there ({STOP_COPYING})"
            return Remedy(f"{_ANOTHER_ADDRESS}; or, if {user_node} does not need it, remove it or {copier}")
        case NodeExclusion.NETWORK_UNAVAILABLE:
            return Remedy(f"repair the pod network (CNI) on {node}")
        case NodeExclusion.EXCLUDED:
            return Remedy(
                "remove the label", format_command("kubectl", "label", "node", node, f"{EXCLUDE_LABEL}-")
            )
        case NodeExclusion.DRAINED:
            return Remedy("end the drain", format_command("crier", "undrain", node))
        case WithoutSpeaker():
            words = "let the speakers' DaemonSet tolerate its taints and select it, or remove the taint"
            return Remedy(words, format_command("kubectl", "edit", "node", node))
    return _REMEDIES.get(reason) or _REMEDIES.get(type(reason), Remedy())


def describe_obstacle(why: str, reason: object, node: str = "") -> HinderedServices:
    """Return the report of an obstacle with the text `why` and its remedy.  The caller adds the Services."""
    remedy = find_remedy(reason, node)
    if isinstance(remedy, Fix):
        return HinderedServices(why, remedy.value, fix=remedy.name)
    # The node that has `EXCLUDE_LABEL`.  `crier` may know better advice for it than to remove the label.
    labeled_node = node if reason is NodeExclusion.EXCLUDED else ""
    return HinderedServices(why, str(remedy), command=remedy.command, labeled_node=labeled_node)


def explain_no_candidate(decision: ServiceDecision, *, has_bgp: bool = False) -> HinderedServices | None:
    """Return why a Service has no candidate node in layer 2; None if it has one or needs none.

    If the cluster has BGP peers (`has_bgp`), a missing advertisement is probably a BGPAdvertisement.
    """
    objection = decision.objection
    # The Service has a node's own address, for which that node's kernel replies.
    if isinstance(objection, ServedByNode):
        return None
    # The Service itself could be announced, but each node is excluded for a reason of its own.
    if objection is L2Objection.NO_CANDIDATE and decision.excluded:
        return _explain_nodes(decision.excluded)
    if objection is L2Objection.NO_ADVERTISEMENT and has_bgp:
        return describe_obstacle(
            "no BGPAdvertisement or L2Advertisement selects its pool and its labels", Fix.ROUTE
        )
    return describe_obstacle(objection.text, objection) if objection else None


def _explain_nodes(excluded: Mapping[str, Exclusion]) -> HinderedServices:
    """Return why no node is a candidate.  The most frequent reason decides about the remedy.

    With externalTrafficPolicy Local, nodes without an endpoint are not counted: what matters is the reason
    that excludes the nodes with an endpoint.
    """
    nodes: dict[str, list[str]] = {}
    for node, exclusion in sorted(excluded.items()):
        nodes.setdefault(exclusion.text, []).append(node)
    with_endpoint = [
        names for names in nodes.values() if excluded[names[0]] is not NodeExclusion.NO_LOCAL_ENDPOINT
    ]
    # The remedy concerns the first node of the largest group.
    first = max(with_endpoint or nodes.values(), key=len)[0]
    reasons = "; ".join(f"{short_list(names)}: {text}" for text, names in nodes.items())
    return describe_obstacle(f"no node may announce it ({reasons})", excluded[first], first)


def read_fix(group: HinderedServices) -> Fix | None:
    """Return the `Fix` that a speaker advises."""
    return Fix.__members__.get(group.fix)
