"""Says what must hold in each story.  An oracle yields a sentence for each violation."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from math import inf
from typing import Final, NamedTuple

from tests.speaker.cluster_simulation import excuses
from tests.speaker.cluster_simulation.connections import Connection, Target
from tests.speaker.cluster_simulation.stories import Kind
from tests.speaker.cluster_simulation.world import World


class Rule(NamedTuple):
    """When Crier may end a connection whose node is unreachable, and when it must."""

    needs_dropped_pod: bool
    """True if it may do so only after Kubernetes has dropped the pod.  The limits count from then."""
    plain_limit: float
    """Seconds beyond the wait within which it must, if one of three or more nodes fails, and nothing else."""
    limit: float
    """The same in any story.  That covers the 40 s without a majority, and Kubernetes' own time."""


RULES: Final = {
    Target.VIP: Rule(needs_dropped_pod=False, plain_limit=5.0, limit=75.0),
    Target.CLUSTER_IP: Rule(needs_dropped_pod=True, plain_limit=5.0, limit=75.0),
}
TOLERANCE: Final = 0.5
"""Seconds by which a speaker may overestimate a silence, because it notices the node's return later."""
MAX_DISAGREEMENT: Final = 130.0
"""Seconds for which a node may count as silent although it replies, and its Node is ready."""


def no_needless_reset(world: World) -> Iterator[str]:
    """Check that a connection ends only if one of its nodes was unreachable for the wait, or has rebooted."""
    for connection, cause in world.connections.resets:
        if connection.lost or any(excuse(world, connection) for excuse in excuses.FOR_RESETS):
            continue
        nodes, since = (connection.first_node, connection.pod.node), connection.opened_at
        longest = max(world.lan.measure_longest_absence(name, since, world.now) for name in nodes)
        if longest < world.site.wait - TOLERANCE:
            yield f"{connection} was reset by {cause}, but its nodes were unreachable for {longest:.1f} s"
        elif RULES[connection.target].needs_dropped_pod and connection.pod in world.kubernetes.view.pods:
            yield f"{connection} was reset by {cause}, but its pod is still ready"


def a_minority_waits(world: World) -> Iterator[str]:
    """Check that a node without a majority ends nothing for 40 s, if no node has died before."""
    if len(world.story.events) != 1 or world.site.size < 3 or not world.site.has_persistence:
        return
    (event,) = world.story.events
    for connection, cause in (
        world.connections.resets if world.now < event.at + min(event.seconds, excuses.SPLIT_TIME) else ()
    ):
        if not excuses.has_majority(world, connection.reset_by):
            yield f"{connection} was reset by {cause}, which has no majority"


def list_hanging(world: World) -> list[Connection]:
    """Return the lost connections whose clients must still learn of that."""
    lost = (each for each in world.connections.open.values() if each.lost)
    return [each for each in lost if not any(excuse(world, each) for excuse in excuses.FOR_HANGING_CLIENTS)]


def no_client_hangs(world: World) -> Iterator[str]:
    """Check that the client of a lost connection learns of that, once a new connection could succeed."""
    events = world.story.events
    is_plain = world.site.size > 2 and len(events) == 1 and len(events[0].nodes) == 1
    for each in world.connections.open.values():
        if each.lost:
            decider = (
                world.connections.owners[each.pod.service]
                if each.first_node in each.lost
                else each.first_node
            )
            had_majority, each.has_majority = each.has_majority, excuses.has_majority(world, decider)
            if excuses.lacks_proof(world, decider) or (each.has_majority and not had_majority):
                each.replaceable_since = inf
            since = max(each.replaceable_since, excuses.find_end_of_boot(world, each))
            rule = RULES[each.target]
            seconds = world.now - (max(since, each.dropped_since) if rule.needs_dropped_pod else since)
            limit = world.site.wait + (rule.plain_limit if is_plain else rule.limit)
            if seconds > limit and not any(excuse(world, each) for excuse in excuses.FOR_HANGING_CLIENTS):
                yield f"{each} hangs, although a new one could have succeeded for {seconds:.0f} s"


def no_working_node_is_silent(world: World) -> Iterator[str]:
    """Check that the record does not call a node silent for good only because it lacks its speaker."""
    if world.now < MAX_DISAGREEMENT:
        return
    for plane in world.list_control_planes():
        for name in sorted(plane.record.silent_nodes):
            # A late speaker is the only fault that may have lasted.
            last_fault = max(
                event.at + event.seconds if event.kind is Kind.POWER_OFF else event.end
                for event in world.story.events
                if event.at <= world.now
            )
            last_fault = max(last_fault, plane.machine.speaker_started_at)  # the witness's clock starts then
            ready_since = world.kubernetes.ready_since.get(name, world.now)
            if (
                world.now
                > max(last_fault, ready_since, world.machines[name].kubelet_due_at) + MAX_DISAGREEMENT
            ):
                yield f"{plane.name} calls {name} silent, although it has long been ready"


def vips_stay(world: World, first_owners: Mapping[int, str]) -> Iterator[str]:
    """Check that each VIP is where it was, if there were only short pauses and outages of the whole LAN."""
    longest = max(world.lan.measure_longest_absence(name, 0.0, world.now) for name in world.names)
    if (
        any(event.kind not in (Kind.PAUSE, Kind.SWITCH_REBOOT) for event in world.story.events)
        or longest >= world.site.wait - 2 * TOLERANCE
        or any(excuse(world) for excuse in excuses.FOR_MOVED_VIPS)
    ):
        return
    for service, owner in world.connections.owners.items():
        if owner != first_owners[service]:
            yield f"the VIP of s{service} has moved from {first_owners[service]} to {owner}"


def nothing_remains(world: World) -> Iterator[str]:
    """Check that no rule, timer or open incident remains, and that each VIP has one owner for good."""
    for name in world.names:
        if (plane := world.find_control_plane(name)) is None:
            yield f"the speaker of {name} does not run"
        else:
            yield from (f"on {name}, {leftover}" for leftover in plane.list_leftovers())
    for service, vip in enumerate(world.kubernetes.view.vips):
        if (responders := world.responders(vip.address)) != [vip.placement]:
            yield f"the VIP of s{service} is placed on {vip.placement}, but {responders} respond"
