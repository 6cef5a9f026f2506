"""Judges whether a VIP would work as well on another node, the *target*, as on this one.

Test SYNs go through the target, and the ports on which one fails are then tried through this node.  The
target must do as well on each port.

    SYNs accepted through this node    through the target    verdict
    36 of 36                           36 of 36              passed
    36 of 36                           24 of 36              failed: the target misses one of three pods
    36 of 36                           24 of 36              excused, if one of the three is on the target
    25 of 36                           23 of 36              passed: one of three pods is broken
    0 of 36                            0 of 36               untested

If that leaves the target untested, as for UDP, it must pass the test of the other Services of the move.

A broken way to other nodes can look like a NetworkPolicy.  So an excuse counts only for Crier's own moves,
if no other target passes, and never for a target that uses only its own pods: nothing shows that it works.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import trio

from crier.documents.lan_document import LanConnection
from crier.documents.move_tests import Tally, Verdict
from crier.ops.clock import unix_time
from speaker.controlplane.feature import Context
from speaker.controlplane.l2.plan import L2Plan, PlannedService
from speaker.controlplane.node_tests.compare import count_pods, is_worse
from speaker.controlplane.node_tests.ports import choose_ports, count_syns, is_testable
from speaker.ipc.messages import TcpPort

SYN_TIMEOUT: Final = 0.2
"""Seconds to wait for the SYN-ACK.  A test that fails is repeated."""
TOLERANCE: Final = 1.5
"""Standard deviations by which a target may seem worse.  This is low, because a failed test is repeated."""
MAX_PORTS: Final = 32
"""Largest number of pairs of address and port in one test."""
MAX_SUBSTITUTE_PORTS: Final = 8
FAILURES_TO_CONFIRM: Final = 3
"""Number of tests in a row that a node must fail.  One can fail by a lost packet."""
VERDICT_TIMEOUT: Final = 4.0
"""Seconds within which a command must get its response.  Only tests with many failures take longer."""


async def judge_for_user(
    context: Context, plan: L2Plan, key: str, node: str, substitutes: Sequence[PlannedService]
) -> Verdict:
    """Judge a move of a Service and those that share its addresses."""
    addresses = plan.services[key].addresses if key in plan.services else ()
    sharers = {sharer for address in addresses for vip in plan.find_vips(address) for sharer in vip.services}
    services = [plan.services[each] for each in sorted(sharers) if plan.services[each].vips]
    with trio.move_on_after(VERDICT_TIMEOUT):
        verdict = await judge_until_confirmed(context, choose_ports(services, MAX_PORTS), node)
        if services and verdict is Verdict.UNTESTED:
            by_others = await judge_by_substitutes(context, substitutes, node, judge_until_confirmed)
            return Verdict.FAILED if by_others is Verdict.FAILED else Verdict.UNTESTED
        is_complete = all(is_testable(each.service) for each in services)
        return verdict if is_complete or verdict is Verdict.FAILED else Verdict.UNTESTED
    return Verdict.FAILED


async def judge_until_confirmed(
    context: Context, ports: Mapping[TcpPort, PlannedService], node: str
) -> Verdict:
    """Repeat the test while the node fails it, with or without an excuse."""
    for _ in range(FAILURES_TO_CONFIRM):
        if (verdict := await judge_target(context, ports, node)) in (Verdict.PASSED, Verdict.UNTESTED):
            return verdict
    return Verdict.FAILED


async def judge_target(context: Context, ports: Mapping[TcpPort, PlannedService], node: str) -> Verdict:
    """Test once whether another node does as well as this one on these ports."""
    syns = {LanConnection(node, *port): count_syns(planned.slices) for port, planned in ports.items()}
    # A firewall can drop the control, too.  The test frames of connection persistence pass before it.
    needs_control = node not in context.find_persistent_peers()
    results = await context.send_test_syns(syns, SYN_TIMEOUT, needs_control=needs_control)
    replying = {each.address for each in results if each.accepted or each.refused}
    this_node, verdicts = context.settings.node_name, set[Verdict]()

    async def compare(planned: PlannedService, failed: list[LanConnection]) -> None:
        untested = [LanConnection(this_node, each.address, each.port) for each in failed]
        references = await context.connect_half_open(planned.service, untested, SYN_TIMEOUT, failed[0].sent)
        share = count_pods(planned, context.cluster.nodes.objects).find_excused_share(node, this_node)
        for result, reference in zip(failed, references or untested, strict=True):
            tallies = Tally.of(result), Tally.of(reference)
            # Even a closed port sends a reset.  If none arrives, something drops all packets of this address.
            if reference.refused and result.address not in replying:
                verdicts.add(Verdict.FAILED)
            elif is_worse(*tallies, TOLERANCE):
                is_excused = share < 1 and not is_worse(*tallies, TOLERANCE, share)
                verdicts.add(Verdict.EXCUSED if is_excused else Verdict.FAILED)

    async with trio.open_nursery() as nursery:
        for planned in {each.service.key: each for each in ports.values()}.values():
            own = (each for each in results if ports[TcpPort(each.address, each.port)] is planned)
            if failed := [each for each in own if each.accepted < each.sent]:
                nursery.start_soon(compare, planned, failed)
    if verdicts:
        return Verdict.FAILED if Verdict.FAILED in verdicts else Verdict.EXCUSED
    return Verdict.PASSED if any(each.accepted for each in results) else Verdict.UNTESTED


async def judge_by_substitutes(
    context: Context,
    substitutes: Sequence[PlannedService],
    node: str,
    judge: Callable[[Context, Mapping[TcpPort, PlannedService], str], Awaitable[Verdict]] = judge_target,
) -> Verdict:
    """Judge a node by other Services.  It has also failed if a move of one of them to it was undone."""
    now = unix_time()
    if any(node in each.service.list_avoided_nodes(now) for each in substitutes):
        return Verdict.FAILED
    return await judge(context, choose_ports(substitutes, MAX_SUBSTITUTE_PORTS), node)
