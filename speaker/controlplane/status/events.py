"""The Kubernetes Events of the speaker, about Services and about objects of the configuration.

If MetalLB has the same event, Crier uses MetalLB's reason and text.  The component is always
`metallb-speaker`, as in MetalLB.

The *BPF program* does connection persistence: it keeps connections alive when a VIP moves to another node.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec import Struct, field

from crier.documents.speaker_documents import GatewayStatus
from crier.election.reasons import UsedByNode
from crier.kube import resources
from crier.kube.events import EventType, Reference
from crier.kube.model.annotations import SHARE_LOCAL_ANNOTATION
from crier.kube.model.announcement import WHY, Announcement
from crier.kube.model.other_hosts import OtherHost
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import Service
from crier.ops.containment import Failure
from crier.policy.authorities import describe_ends
from speaker.settings import Settings

COMPONENT: Final = "metallb-speaker"


class Event(Struct, frozen=True):
    """A Kubernetes Event to write, about a Service, a Node or an object of the configuration."""

    about: Reference
    type: EventType
    reason: str
    message: str
    facts: Mapping[str, str] = field(default_factory=dict)
    """The annotations of the Event."""


def assigned(
    service: Service, node: str, protocol: str = "layer2", *, why: str = "", cause: str = ""
) -> Event:
    """Return the event which says that `node` now announces a Service.  `protocol`: `layer2` or `bgp`.

    `why`: the reason, which MetalLB does not name.  `cause`: its `MoveCause`.
    """
    announcement = Announcement(node, protocol, why, cause)
    return Event(_about(service), "Normal", "nodeAssigned", announcement.text, announcement.facts)


def no_interface(service: Service, address: str, node: str) -> Event:
    """Return the event which says that a VIP's node has none of the interfaces that the L2Advertisements
    name.
    """
    message = (
        f'the interfaces specified by LB IP "{address}" doesn\'t exist in assigned node "{node}" '
        'with protocol "layer2"'
    )
    return Event(_about(service), "Warning", "announceFailed", message)


# ------------------------------------------------------------------------------- events that only Crier has


def not_announced(service: Service, why: str) -> Event:
    """Return the event which says that no node announces a Service any more."""
    text = f"no node announces it any more: {why}"
    return Event(_about(service), "Warning", "notAnnounced", text, {WHY: why})


def node_fails_tests(service: Service, node: str, successor: str) -> Event:
    """Return the event which says that a Service fails through a node.  `successor`: "" if its VIP stays."""
    result = f"but work through {successor}, so the address leaves {node}"
    if not successor:
        result = (
            "but the address stays: in the last ten minutes, it has moved three times, or also failed on "
        )
        result += "the nodes that work now"
    return Event(_about(service), "Warning", "NodeFailsTests", f"test SYNs fail through {node}, {result}")


def kube_proxy(node: str, problem: str) -> Event:
    """Return the event for a change of a node's kube-proxy.  `problem`: "" if it works again."""
    about = Reference("v1", "Node", "", node, node)
    if not problem:
        return Event(about, "Normal", "KubeProxyWorks", "kube-proxy or its replacement works again")
    message = (
        f"kube-proxy or its replacement {problem}, so new and changed Services may not work on this node"
    )
    return Event(about, "Warning", "KubeProxyFailed", message)


def pods_avoided(node: str, settings: Settings) -> Event:
    """Return the event which says that the speakers avoid a node's pods."""
    in_cluster, early_resets = settings.avoids_in_cluster, settings.early_resets_in_cluster
    targets = "VIPs and ClusterIPs" if in_cluster else "VIPs"
    ends = describe_ends(settings.connection_wait, in_cluster=in_cluster, early_resets=early_resets)
    message = (
        f"the node is silent, hangs or reboots, so new connections to {targets} go to the pods on other"
        f" nodes; if it stays silent, open ones end {ends}"
    )
    return Event(Reference("v1", "Node", "", node, node), "Warning", "PodsAvoided", message)


def rules_restored(node: str) -> Event:
    """Return the event which says that another program had removed Crier's BPF program."""
    about = Reference("v1", "Node", "", node, node)
    message = (
        "another program removed Crier's BPF program from an interface, and the speaker attached it again. "
        "Connections through this node may have ended. Find out which program deletes tc filters or qdiscs"
    )
    return Event(about, "Warning", "BalancingRulesDeleted", message)


def connections_not_kept(node: str, why: str) -> Event:
    """Return the event which says that a node has no working BPF program."""
    about = Reference("v1", "Node", "", node, node)
    message = f"connections end when an address moves to or from this node: {why}"
    return Event(about, "Warning", "ConnectionsNotKept", message)


def part_failed(node: str, failure: Failure) -> Event:
    return Event(Reference("v1", "Node", "", node, node), "Warning", "InternalError", str(failure))


def egress_problem(service: Service, node: str, problem: str, annotation: str = "") -> Event:
    """Return the event which says that pods of a node cannot send from the address of their Service.

    `annotation`: an annotation to suggest as a way out, or "".
    """
    advice = (
        f". To keep the normal source there, annotate the Service with {annotation}" if annotation else ""
    )
    return Event(_about(service), "Warning", "EgressProblem", f"on node {node}, {problem}{advice}")


def gateway_unusable(pool: PoolObject, node: str, status: GatewayStatus) -> Event:
    """Return the event which says that a node cannot route replies through a gateway of a pool."""
    kind = resources.IP_ADDRESS_POOLS
    about = Reference(kind.api_version, kind.kind, pool.namespace, pool.name, pool.uid)
    return Event(about, "Warning", "GatewayUnusable", f"on node {node}, {status.problem}; {status.fix}")


def sharing_fails(service: Service, why: str) -> Event:
    """Return the event for a Local Service that shares its VIP, but cannot get its packets."""
    message = f"{SHARE_LOCAL_ANNOTATION} cannot bring the packets for this Service to its pods: {why}"
    return Event(_about(service), "Warning", "LocalSharingFails", message)


def config_refused(about: Reference, why: str) -> Event:
    """Return the event for a configuration object that the speaker does not use."""
    return Event(about, "Warning", "configurationError", why)


def not_supported(about: Reference, what: str) -> Event:
    """Return the event for a setting that has no effect."""
    return Event(about, "Warning", "notSupported", what)


def used_by_node(service: Service, used: UsedByNode) -> Event:
    """Return the event for a Service whose address belongs to a node or another host."""
    advice = "Give the Service another address, and take this one out of the IPAddressPool"
    message = f"not announced: {used.text}. {advice}"
    if isinstance(used.user, OtherHost):
        return Event(_about(service), "Warning", "addressUsedByHost", message)
    return Event(_about(service), "Warning", "addressUsedByNode", message)


def too_many_addresses(service: Service) -> Event:
    """Return the event for a Service that is not announced because its namespace has too many VIPs."""
    message = (
        "not announced: the LoadBalancer Services of this namespace have more addresses than the speakers "
        "can handle. Delete some of these Services"
    )
    return Event(_about(service), "Warning", "tooManyAddresses", message)


def stands_in(service: Service, address: str, node: str, why: str) -> Event:
    """Return the event which says that `node` responds to ARP and NDP for a VIP of another node.

    The speaker of the other node does not run, but that node still works and keeps the VIP.
    """
    message = f'LB IP "{address}" stays on its node, and node "{node}" answers ARP and NDP for it: {why}'
    return Event(_about(service), "Normal", "speakerAway", message)


def conflict(service: Service, address: str, why: str, node: str = "") -> Event:
    """Return the event for a VIP that another host also uses.  `node`: its name, if it is a node."""
    user = f'node "{node}"' if node else "another host"
    message = f'LB IP "{address}" is also in use by {user}: {why or "it was announced"}'
    return Event(_about(service), "Warning", "addressConflict", message)


VIP_CHECKS: Final[Mapping[str, tuple[EventType, str]]] = {
    "unanswered": ("Warning", "addressUnanswered"),
    "answered_twice": ("Warning", "addressAnsweredTwice"),
    "answered_by_wrong_host": ("Warning", "addressAnsweredByWrongHost"),
    "answered_well": ("Normal", "addressAnsweredWell"),
}
"""Type and reason of the event for each result of a self-check, in which a speaker sends an ARP request for a
VIP and sees who replies."""


def vip_checked(service: Service, result: str, address: str, node: str, why: str) -> Event:
    """Return the event for a changed result of `node`'s check of a VIP.  `result`: a key of `VIP_CHECKS`."""
    kind, reason = VIP_CHECKS[result]
    message = f'LB IP "{address}", as node "{node}" sees it: {why}'
    return Event(_about(service), kind, reason, message)


class ConflictFilter:
    """Recognizes address conflicts that last.  A network partition causes only a short one."""

    WINDOW: Final = 240.0
    """Seconds in which conflicts are counted.  The data plane reports a conflict at most every 10 seconds."""
    MIN_REPORTS: Final = 3
    """Number of reports within `WINDOW` from which a conflict counts as lasting."""

    def __init__(self) -> None:
        self._times: dict[str, list[float]] = {}

    def is_lasting(self, address: str, now: float) -> bool:
        """Record a report of a conflict.  Return True if the conflict counts as lasting now."""
        self._times = {key: times for key, times in self._times.items() if now - times[-1] <= self.WINDOW}
        recent = [at for at in self._times.get(address, ()) if now - at <= self.WINDOW]
        self._times[address] = [*recent, now][-self.MIN_REPORTS :]
        return len(self._times[address]) == self.MIN_REPORTS


def _about(service: Service) -> Reference:
    kind = resources.SERVICES
    return Reference(kind.api_version, kind.kind, service.namespace, service.name, service.uid)
