"""Chooses and judges the test that shows whether a VIP (an address of a Service) would work on another node.

Before 192.0.2.10 moves from node-1 to node-2, the speaker (Crier's pod) on node-1 sends TCP SYNs for that
address to node-2's MAC address.  If node-2 accepts none, the move would break the Service.  Speakers run this
test before they hand a VIP over, and `crier rebalance` requests it before each of its moves.  A
`LanConnection` counts the SYNs that were `sent` to one port, and those that were `accepted`.
"""

from __future__ import annotations

from collections.abc import Iterable

from crier.inspect.lan_document import LanConnection
from crier.kube.model.service import Service


def is_testable(service: Service) -> bool:
    """Return whether the Service has a TCP port, and no loadBalancerSourceRanges that could block a node."""
    return bool(service.tcp_ports) and not service.has_source_ranges


def choose_testable_service(group: Iterable[Service]) -> Service | None:
    """Return the one of the Services on an address that a test should use; None if none can be tested.

    A Service with externalTrafficPolicy Local shows the most, because the new node needs a working pod for
    it.
    """
    return max(filter(is_testable, group), key=lambda service: service.has_local_policy, default=None)


def find_failed_addresses(results: Iterable[LanConnection]) -> set[str]:
    """Return the addresses that have accepted none of their SYNs.  A SYN that was not sent shows nothing."""
    sent = [each for each in results if each.sent]
    return {each.address for each in sent} - {each.address for each in sent if each.accepted}
