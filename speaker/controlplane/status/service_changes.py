"""Reports changes of this node's layer 2 Services, in the log and in Kubernetes Events.

Some changes concern only this node.  Others, in which no node announces a Service, are seen by all speakers.
Each logs them, but only one writes the Event.  `is_reporter(NODE)` chooses it: the speaker of that
node, or the first reachable speaker by name if that one is down or NODE is "".
"""

from __future__ import annotations

from collections.abc import Callable

from crier.kube.model.service import Service
from crier.ops import logs
from crier.policy.node_addresses import NodeAddress
from speaker.controlplane.l2.announced_services import (
    AddressUsedByNode,
    Assigned,
    Change,
    LeftOut,
    NoInterface,
    Withdrawn,
)
from speaker.controlplane.status import events

log = logs.get(__name__)


def report_change(
    change: Change, service: Service | None, node: str, is_reporter: Callable[[str], bool]
) -> events.Event | None:
    """Log a change.  Return its Event, or None if there is none or another speaker records it.

    `service`: None if the Service was deleted.  `node`: this speaker's.
    """
    match change:
        case Assigned(key, addresses, why, cause):
            log.info("serviceAnnounced", service=key, ips=addresses, protocol="layer2", why=why)
            return events.assigned(service, node, why=why, cause=cause) if service else None
        # An Event only if no other node announces the Service either.
        case Withdrawn(key, addresses, reason, text, no_successor):
            log.info("serviceWithdrawn", service=key, ips=addresses, reason=reason, why=text)
            return events.not_announced(service, text) if service and no_successor else None
        case NoInterface(key, address):
            log.warning("announceFailed", service=key, ip=address, why="no such interface here")
            return events.no_interface(service, address, node) if service else None
        # The VIP is the own address of a node, or of another host, for which the node is "".
        case AddressUsedByNode(key, used):
            log.warning("serviceNotAnnounced", service=key, reason=used.reason, why=used.text)
            about = used.user.node if isinstance(used.user, NodeAddress) else ""
            return events.used_by_node(service, used) if service and is_reporter(about) else None
        # The Service's namespace has more VIPs than the speakers can handle.
        case LeftOut(key):
            log.warning("serviceNotAnnounced", service=key, reason="tooManyAddresses")
            return events.too_many_addresses(service) if service and is_reporter("") else None
