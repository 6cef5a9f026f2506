"""Lists all exceptions of the oracles.  The docstring of each quotes the manual's sentence that grants it."""

from __future__ import annotations

from math import inf
from typing import Final

from speaker.dataplane.ownership.pauses import MAX_PAUSES
from tests.speaker.cluster_simulation.connections import Connection, Target
from tests.speaker.cluster_simulation.stories import Kind
from tests.speaker.cluster_simulation.world import STEP, World

SHARING_TIME: Final = 3.0
"""Seconds that a node needs to tell its backups of a connection, and a new speaker to meet its peers."""
NOTICE_TIME: Final = 1.0
"""Seconds that a speaker may need to notice a silence."""
SPLIT_TIME: Final = 40.0
"""Seconds for which a speaker without a majority waits."""
WATCHERS: Final = 3
_STALLS: Final = {Kind.PAUSE, Kind.HANG}
_WITHOUT_DATA_PLANE: Final = {*_STALLS, Kind.POWER_OFF, Kind.UPGRADE, Kind.CRASH}


def _lacked_speaker(world: World, name: str, begin: float, end: float) -> bool:
    return any(span.begin < end and begin < span.end for span in world.machines[name].without_speaker)


def _has_lost_first_node(connection: Connection) -> bool:
    return connection.first_node in connection.lost


def moved_without_persistence(world: World, connection: Connection) -> bool:
    """Apply connections.md: "Each move of an address resets its connections"."""
    has_moved = world.connections.owners[connection.pod.service] != connection.first_node
    return not world.site.has_persistence and connection.target is Target.VIP and has_moved


def owner_has_not_met_the_first_node(world: World, connection: Connection) -> bool:
    """Apply connections.md: "After a boot, a node shares connections only with the nodes that it has reached
    since."
    """
    owner, first = connection.reset_by, connection.first_node
    met_at = max(world.machines[owner].met_at.get(first, inf), world.machines[first].met_at.get(owner, inf))
    return owner != first and met_at >= world.now - STEP


def waits_without_persistence(world: World, connection: Connection) -> bool:
    """Apply failover.md: "The clients of a node without connection persistence" learn only when they send."""
    return not world.site.has_persistence and (_has_lost_first_node(connection) or connection.has_moved)


def connected_just_before_the_death(world: World, connection: Connection) -> bool:
    """Apply failover.md: so do "those that had connected less than 3 s before the death".

    These seconds count only while the node can tell another one.
    """
    if not _has_lost_first_node(connection) or connection.backups:
        return False
    lost_at = connection.lost[connection.first_node]
    was_disturbed = any(
        event.at < lost_at and connection.opened_at < event.end + SHARING_TIME for event in world.story.events
    )
    return lost_at < connection.opened_at + SHARING_TIME or was_disturbed or world.site.size == 1


def speaker_started_after_the_death(world: World, connection: Connection) -> bool:
    """Apply failover.md: "A node whose speaker has started after the death" is left out."""
    first = connection.first_node
    helpers = connection.backups if _has_lost_first_node(connection) else {first}
    dead = first if _has_lost_first_node(connection) else connection.pod.node
    lost_at = world.lan.find_start_of_absence(dead, connection.lost[dead])
    hangs = (each for each in world.story.events if each.kind is Kind.HANG and int(dead[1:]) in each.nodes)
    # A node that hangs sends no list.
    lost_at = next((each.at for each in hangs if each.at <= lost_at <= each.end + SHARING_TIME), lost_at)
    return bool(helpers) and all(
        _lacked_speaker(world, name, lost_at - SHARING_TIME, world.now) for name in helpers
    )


def dead_node_had_no_speaker(world: World, connection: Connection) -> bool:
    """Apply failover.md: "Nothing helps if the dead node had no speaker, because nobody watches it"."""
    return any(_lacked_speaker(world, name, at - SHARING_TIME, at) for name, at in connection.lost.items())


def missed_the_whole_silence(world: World, connection: Connection) -> bool:
    """Apply failover.md: so is "a node that has missed the other one's whole reboot, because it had paused
    itself, or all watchers had failed".
    """
    first, lost_at = int(connection.first_node[1:]), connection.lost.get(connection.pod.node)
    if lost_at is None:
        return False
    events = [each for each in world.story.events if each.at <= lost_at + NOTICE_TIME and lost_at <= each.end]
    has_stalled = any(each.kind in (Kind.PAUSE, Kind.HANG) and first in each.nodes for each in events)
    failed = {node for each in events for node in each.nodes}
    return has_stalled or len(failed) > WATCHERS


def missed_the_outage(world: World, connection: Connection) -> bool:
    """Apply failover.md: a speaker waits for late ports after it "has seen an outage of at least 2 s".

    A speaker that starts after the outage has not.
    """
    node, events = int(connection.reset_by[1:]), world.story.events
    outages = [each for each in events if each.kind is Kind.SWITCH_REBOOT and each.delay]
    stalls = [each for each in events if each.kind in _WITHOUT_DATA_PLANE and node in each.nodes]
    return any(
        stall.at < (outage.at + outage.seconds if stall.kind in _STALLS else outage.end)
        and outage.at < stall.end
        for outage in outages
        for stall in stalls
    )


def has_not_met_the_late_node(world: World, connection: Connection) -> bool:
    """Apply failover.md: it "waits until all nodes that it has met are back"."""
    plane = world.find_control_plane(connection.reset_by)
    if plane is None or plane.members is None or not world.lan.late_ports:
        return False
    met = {each.name for each in plane.members.members} | {each.node for each in plane.members.absences}
    return not {connection.first_node, connection.pod.node} <= met


def speaker_is_late_after_the_boot(world: World, connection: Connection) -> bool:
    """Apply failover.md: so are "the clients that still wait when their node boots, if its speaker
    starts more than a minute after its kubelet".
    """
    node = connection.pod.node
    return connection.lost.get(node, inf) < world.machines[node].speaker_was_late_at


def reboot_has_made_no_silence(world: World, connection: Connection) -> bool:
    """Apply failover.md: so are "those of a node that hangs, and then reboots within 3 s"."""
    node = connection.pod.node
    lost_at = connection.lost.get(node, inf)
    events = [each for each in world.story.events if int(node[1:]) in each.nodes]
    has_hung = any(each.kind is Kind.HANG and each.at < lost_at < each.end for each in events)
    return has_hung and any(each.at == lost_at and each.seconds <= 3 for each in events)


def reset_was_lost(world: World, connection: Connection) -> bool:
    """Apply failover.md: so are "clients whose reset is lost, because the network fails at that moment"."""
    outages = (
        each for each in world.story.events if each.kind in (Kind.SWITCH_REBOOT, Kind.SPLIT, Kind.MUTE)
    )
    return any(each.at <= connection.given_up_at <= each.at + NOTICE_TIME for each in outages)


def pair_has_no_gateway(world: World, connection: Connection) -> bool:
    """Apply failover.md: with two living nodes and no gateway, "an outage of the LAN that lasts longer" than
    45 s ends their connections.
    """

    def is_dead(name: str, at: float) -> bool:
        return world.lan.find_start_of_absence(name, at - STEP) <= at - world.site.wait

    limit = SPLIT_TIME + world.site.wait
    begins = [each.begin for each in world.lan.list_outages(limit, world.now)]
    begins += (each.at for each in world.lan.late_ports if world.now >= each.at + limit)
    living = (sum(not is_dead(name, at) for name in world.names) for at in begins)
    return not world.site.has_gateway and 2 in living


def lacks_proof(world: World, name: str) -> bool:
    """Apply failover.md: without a majority or a gateway, a speaker decides "never, until the nodes return".

    The limits of a hanging client do not count meanwhile.
    """
    is_pair_without_gateway = world.site.size == 2 and not world.site.has_gateway
    return not (has_majority(world, name) or world.gateway_replies(name) or is_pair_without_gateway)


def has_majority(world: World, name: str) -> bool:
    """Apply failover.md: after an outage, a speaker also waits for the other nodes, "for at most 40 s".

    So the limits of a hanging client begin again when the majority returns.
    """
    return 2 * sum(world.reaches(name, other) for other in world.names) > world.site.size


def find_end_of_boot(world: World, connection: Connection) -> float:
    """Apply failover.md: "The decision needs a real silence."  Return the time from which the limits count.

    A kernel replies early in a boot, and only the new speaker shows that the node has rebooted.
    """
    machines = (world.machines[name] for name in connection.lost)
    booted = (machine for machine in machines if not machine.power_faults)
    return max((machine.speaker_started_at for machine in booted), default=0.0)


def vip_waits_without_persistence(world: World) -> bool:
    """Apply failover.md: after a move that would reset connections, "the VIP does not return"."""
    return not world.site.has_persistence


def node_keeps_failing(world: World) -> bool:
    """Apply placement.md: no VIP returns if "it has already failed three times in the last ten minutes"."""
    return len(world.story.events) > MAX_PAUSES


def node_was_not_ready(world: World) -> bool:
    """Apply failover.md: a VIP stays on its node, "unless Kubernetes has marked a Node as not ready"."""
    return world.kubernetes.has_given_up_node


FOR_RESETS: Final = (
    moved_without_persistence,
    owner_has_not_met_the_first_node,
    missed_the_outage,
    has_not_met_the_late_node,
    pair_has_no_gateway,
)
FOR_HANGING_CLIENTS: Final = (
    waits_without_persistence,
    connected_just_before_the_death,
    speaker_started_after_the_death,
    dead_node_had_no_speaker,
    missed_the_whole_silence,
    speaker_is_late_after_the_boot,
    reboot_has_made_no_silence,
    reset_was_lost,
)
FOR_MOVED_VIPS: Final = (vip_waits_without_persistence, node_keeps_failing, node_was_not_ready)
