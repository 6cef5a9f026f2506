"""Tests whether another node would serve a Service's clients, with SYNs to its MAC address.

The SYN-ACK comes from the VIP, so the test covers the node's kube-proxy, its way to the pods, and a switch or
hypervisor that filters source addresses.  No connection is completed, and the pod's program sees none.  A
`LanConnection` names a node, VIP and port to test.  After the test, it counts the SYNs `sent`, `accepted` and
`refused`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

from crier.election.moves import find_ready_nodes
from crier.inspect import move_tests
from crier.inspect.lan_document import LanConnection
from crier.net.tcp_check import find_connect_error
from speaker.controlplane.feature import Context
from speaker.controlplane.l2.plan import L2Plan, PlannedService

SYN_TIMEOUT: Final = 0.2
"""Seconds to wait for the SYN-ACK.  A test that fails is repeated."""
MAX_PORTS: Final = 4
MAX_SUBSTITUTES: Final = 3
"""Number of other Services with which a node is tested if the Service itself cannot be."""


class NodeTest(NamedTuple):
    """The SYNs of one test, and what must come back."""

    targets: list[LanConnection]
    needs_accept: bool
    """True if each address must accept a SYN.  Otherwise any reply is enough, also a reset."""
    has_same_pods: bool = False
    """True if this node forwards to the same pods as the tested one, as with the policy Cluster."""

    def has_passed(self, results: Iterable[LanConnection]) -> bool:
        """Return whether the test has passed.  It has if no SYN could be sent, which shows no fault."""
        if self.needs_accept:
            return not move_tests.find_failed_addresses(results)
        sent = [each for each in results if each.sent]
        return not sent or any(each.accepted or each.refused for each in sent)


def choose_test(plan: L2Plan, services: Sequence[PlannedService], node: str) -> NodeTest:
    """Return the test of a node for Services that share an address."""
    # A testable Service has a TCP port, and no source ranges that could block this node.  The policy Local is
    # preferred, because it also tests the node's own pod.
    if service := move_tests.choose_testable_service(each.service for each in services if each.vips):
        planned = plan.services[service.key]
        # A terminating pod may have closed its port already.  Then a reset shows that the way works.
        needs_accept = bool(find_ready_nodes(planned.slices))
        return NodeTest(
            _list_targets(planned, node), needs_accept, has_same_pods=not service.has_local_policy
        )
    # None is testable.  Other Services with the same eligible nodes (`group`), and so on the same LAN, show
    # at least that the node may send from the pool's addresses.
    lan = services[0].vips[0].group
    others = (
        each
        for each in plan.services.values()
        if each.vips and each.vips[0].group == lan
        if move_tests.is_testable(each.service) and not each.service.has_local_policy
    )
    targets = [_list_targets(each, node)[0] for each in islice(others, MAX_SUBSTITUTES)]
    return NodeTest(targets, needs_accept=False)


def _list_targets(planned: PlannedService, node: str) -> list[LanConnection]:
    ports = planned.service.tcp_ports[:MAX_PORTS]
    return [LanConnection(node, address, port) for address in planned.addresses for port in ports]


async def run_test(context: Context, test: NodeTest) -> bool:
    """Send the SYNs of a test, and return whether it has passed."""
    return test.has_passed(await context.send_test_syns(test.targets, SYN_TIMEOUT))


async def passes_or_refuses_like_this_node(context: Context, test: NodeTest) -> bool:
    """Return whether the node passes the test, or refuses connections that this node refuses, too."""
    results = await context.send_test_syns(test.targets, SYN_TIMEOUT)
    if test.has_passed(results):
        return True
    if not test.has_same_pods or not all(each.refused for each in results):
        return False
    # The pods' port may be closed, which is not the node's fault.  So connect from this node, too.  If that
    # succeeds, the pod's program does see a connection.
    outcomes = [await find_connect_error(each.address, each.port, SYN_TIMEOUT) for each in results]
    return all(isinstance(each, ConnectionRefusedError) for each in outcomes)
