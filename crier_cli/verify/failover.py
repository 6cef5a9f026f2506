"""`crier verify --failover`: restarts a speaker, and measures what the clients of a test Service notice.

It restarts the speaker on the node that has the Service's VIP in layer 2.  During that restart, the test's
client pods measure the longest time without a connection, and this machine keeps connections open to see
whether any is reset.

The owner is the node that has the VIP.  The `Stage` is the test's namespace with its pods, and `step_finding`
makes one line of the result.  The grade `possible` says that the cause of a fault is unknown.
"""

from __future__ import annotations

from typing import Final

import trio

from crier.diagnosis.address_groups import AddressGroup
from crier.diagnosis.finding import Finding, step_finding
from crier.diagnosis.step_names import StepName
from crier.inspect.cluster import Speaker
from crier.inspect.reader import ReadOptions
from crier.kube.resources import PODS
from crier.ops.remedies import Remedy, format_command, kubectl
from crier_cli.common.cluster import read_cluster_best_effort
from crier_cli.common.command import Command
from crier_cli.common.progress import waiting_for
from crier_cli.drain.steps import read_owners
from crier_cli.verify.backend import GREETING
from crier_cli.verify.connections import Connections
from crier_cli.verify.findings import CheckedVip, longest_gap
from crier_cli.verify.objects import BACKEND
from crier_cli.verify.stage import Stage

RESTART_TIMEOUT: Final = 30.0
POLL_INTERVAL: Final = 0.5
MEASURED_AFTER: Final = 2.0
"""Seconds for which the clients go on measuring after the new speaker is ready."""
LONG_GAP: Final = 1.0
"""Seconds without a successful connection above which the result is a warning."""
_SPEAKERS: Final = ReadOptions(kinds=frozenset({"pods"}))
"""Reads only Crier's pods and their status, and no other API objects."""


async def restart_owner(command: Command, stage: Stage, vips: tuple[CheckedVip, ...]) -> Finding:
    """Restart the speaker of the first VIP that a node has in layer 2, and return the result.  Raises
    ApiError.
    """
    speakers = (await read_cluster_best_effort(command, _SPEAKERS)).speakers
    owners = await read_owners(command, speakers, [vip.address for vip in vips])
    for vip in vips:
        # The one node that replies to ARP or NDP for this address, or "".  The () would name its Services.
        owner = owners.only_owner(AddressGroup((vip.address,), ()))
        speaker = next((speaker for speaker in speakers if speaker.node == owner), None)
        if speaker is not None:
            with waiting_for(f"the new speaker on {speaker.node}"):
                return await _restart(command, stage, vip, speaker)
    return step_finding(StepName.FAILOVER, "skipped", "no node answers for an address in layer 2")


async def _restart(command: Command, stage: Stage, vip: CheckedVip, speaker: Speaker) -> Finding:
    command.say(f"restarting the speaker on {speaker.node}, which answers for {vip.address}")
    connections = Connections(vip.address, lambda greeting: BACKEND if greeting == GREETING else "")
    async with trio.open_nursery() as nursery:
        await connections.open(nursery)
        # Count each client's reports so far, so that only later ones are measured.
        earlier = {client.node: len(client.reports) for client in await stage.read_clients()}
        await command.api.delete(PODS, speaker.pod.name, namespace=command.namespace)
        is_back = await _wait_for_successor(command, speaker)
        await trio.sleep(MEASURED_AFTER)
        clients = await stage.read_clients()
        ended = connections.ended
        nursery.cancel_scope.cancel()
    if not is_back:
        text = f"{speaker.node} has no working speaker {RESTART_TIMEOUT:.0f} s after its restart"
        return step_finding(
            StepName.FAILOVER,
            "error",
            text,
            Remedy("look at its pod", kubectl(command.namespace, "get", "pods", "-o", "wide")),
            grade="possible",
        )
    # The longest time without a connection over the LAN, and the node whose client has measured it.
    gap, node = longest_gap(clients, vip.address, earlier)
    parts = [
        f"longest time without an answer {gap:.2f} s (asked from {node})" if node else "no node could ask"
    ]
    if connections.opened:
        parts.append(f"{ended} of {connections.opened} connections from this machine ended")
    text = f"{vip.address}: the speaker on {speaker.node} was restarted; {'; '.join(parts)}"
    if gap > LONG_GAP or ended:
        next_step = Remedy("see whether the address has moved, and why", format_command("crier", "events"))
        return step_finding(StepName.FAILOVER, "warning", text, next_step, grade="possible")
    if not node and not connections.opened:
        return step_finding(StepName.FAILOVER, "skipped", text)
    return step_finding(StepName.FAILOVER, "ok", text)


async def _wait_for_successor(command: Command, before: Speaker) -> bool:
    """Wait until a new speaker pod is ready on the same node.  Return False after `RESTART_TIMEOUT`."""
    with trio.move_on_after(RESTART_TIMEOUT):
        while True:
            await trio.sleep(POLL_INTERVAL)
            for speaker in (await read_cluster_best_effort(command, _SPEAKERS)).speakers:
                if speaker.node == before.node and speaker.pod.name != before.pod.name and speaker.pod.ready:
                    return True
    return False
