"""What failures leave to do: the reports of incidents, the lists of connections, and routes that wait.

Each rack has two routers that keep failing, so the reports of all speakers are full.
"""

from __future__ import annotations

import random
import socket
import sys
from collections.abc import Iterator
from functools import partial
from ipaddress import IPv4Address
from itertools import chain
from pathlib import Path
from typing import Final

import trio

from bench.large import objects
from bench.large.objects import SYSTEM, Stage, name_node
from bench.workloads.mixed_cluster import SERVICES_PER_NODE, Stored
from bench.workloads.programs import measure_short_command
from bench.workloads.workload import Cost, Group, in_own_process, measure_call, require
from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import Configuration
from crier.kube import resources
from crier.kube.model import incidents
from crier.kube.model.incidents import MAX_REPORT_SIZE, MAX_REPORTED, MAX_WITNESSES, Cause, Incident, Kind
from crier.policy.incidents import shorten, trim
from speaker.controlplane.bgp.alternatives import Alternatives, OtherNodes
from speaker.controlplane.bgp.config import BgpConfiguration, BgpObjects
from speaker.controlplane.bgp.routes import RoutePlanner
from speaker.features.persistence.kernel.keys import IPV4_PREFIX
from speaker.features.persistence.kernel.layout import FLOW_KEY
from speaker.features.waiting_clients import lists
from speaker.features.waiting_clients.backups import PROMPT_DELAYS, Backups
from speaker.features.waiting_clients.sharing import Sharing
from speaker.ipc.absences import Absence, NodeState, OwnSide
from speaker.ipc.messages import MemberStatus
from tests.speaker.controlplane import builders
from tests.speaker.controlplane.bgp.builders import ad, peer

HISTORY: Final = "crier history, with a full report from each speaker"
LISTS: Final = "a speaker lists its connections ten times, and its backup prompts them"
WAITS: Final = "BGP routes wait for two peers, while five nodes join"
NODES_PER_RACK: Final = 20
START: Final = 1.8e9
HOUR: Final = 3600
HOURS: Final = 24
"""A report keeps an incident for that long if no controller records it."""


def _make_report(number: int, nodes: int) -> list[Incident]:
    rng, rack = random.Random(number), number // NODES_PER_RACK
    services = {
        f"team-{each // 25}/s{each}": 0.0 for each in rng.sample(range(SERVICES_PER_NODE * nodes), 30)
    }
    report = []
    for hour in range(HOURS):
        begin, end = (round(START + HOUR * hour + delay + rng.random(), 3) for delay in (0, 40))
        if number < MAX_WITNESSES and hour % 4 == 3:
            subject, kind, cause, ends = name_node(nodes - 1 - hour), Kind.NODE, Cause.REBOOT.value, {}
        else:
            subject, kind, cause, ends = f"rack-{rack}-{hour % 2}", Kind.BGP, "", {name_node(number): end}
        report.append(
            Incident(
                kind=kind, subject=subject, begin=begin, end=end, cause=cause, nodes=ends, services=services
            )
        )
    return trim(map(shorten, report), MAX_REPORTED, MAX_REPORT_SIZE)


def _list_objects(nodes: int) -> Iterator[Stored]:
    yield resources.NAMESPACES, "", {"metadata": {"name": SYSTEM}}
    for number in range(nodes):
        for kind, namespace, body in objects.list_node(number, name_node(number), "127.0.0.1"):
            if kind is resources.LEASES:
                report = incidents.encode(_make_report(number, nodes))
                body["metadata"]["annotations"][incidents.ANNOTATION] = report
            yield kind, namespace, body


def measure_history(nodes: int, source: Path) -> dict[str, Cost]:
    def read(stage: Stage) -> dict[str, Cost]:
        return {HISTORY: measure_short_command(source, ("crier", "history"), "rack-4-1", stage.start_command)}

    return objects.play(nodes, 0, read, server=__name__)


def measure_lists(count: int) -> dict[str, Cost]:
    """Replace a tenth of the connections between two scans.  Each port has ten connections.

    The number of calls grows tenfold, but the time grows more where the set of the connections' hashes
    outgrows the processor's cache.
    """

    def make_key(number: int) -> bytes:
        client, vip = IPv4Address("100.64.0.1") + number, IPv4Address("10.200.0.1") + number % (count // 10)
        addresses = IPV4_PREFIX + client.packed, IPV4_PREFIX + vip.packed
        return FLOW_KEY.pack(*addresses, (40000).to_bytes(2), (443).to_bytes(2), socket.IPPROTO_TCP)

    keys = [make_key(number) for number in range(2 * count)]
    members = [MemberStatus(name, "", 0, "alive", reachable=True, start_id=1) for name in "ab"]

    def share_and_prompt() -> None:
        sharing, backups = Sharing("a"), Backups("b")
        sharing.handle_members(members, {"b"})
        backups.handle_members(members, (), OwnSide.CONNECTED)
        for first in range(0, count, count // 10):
            for _, update in sharing.end_scan(lists.scan(keys[first : first + count], sharing.begin_scan())):
                decoded = lists.decode(lists.encode(update))
                require(isinstance(decoded, lists.Update) and backups.handle_update(decoded), "it is refused")
        backups.handle_members(members, [Absence("a", NodeState.DEAD, is_overdue=True)], OwnSide.CONNECTED)
        backups.handle_pods({port: {"b"} for port in backups.list_waiting_ports()}, 5.0)
        due = backups.take_due(5.0 + PROMPT_DELAYS[0])
        replies = chain.from_iterable(map(lists.list_replies, due))  # like the speaker, this keeps none
        require(sum(1 for _ in replies) >= count, "clients are missing")

    return {LISTS: measure_call(share_and_prompt)}


def measure_waits(count: int) -> dict[str, Cost]:
    nodes = [builders.node(name_node(number)) for number in range(count)]
    names = [f"s{number}" for number in range(SERVICES_PER_NODE * count)]
    configuration, _ = Configuration.read([builders.pool_object("all", "10.200.0.0/16")], [])
    view = builders.view(
        [builders.service(name, objects.address_vip(number)) for number, name in enumerate(names)],
        [builders.slice_of(name, builders.endpoint(nodes[at % count].name)) for at, name in enumerate(names)],
        nodes,
        configuration,
    )
    bgp_objects, options = BgpObjects((peer("left"), peer("right")), (ad(),)), ServiceOptions()
    bgp, _ = BgpConfiguration.read(bgp_objects, configuration.pools.pools.values(), nodes[0])

    def wait_and_announce() -> None:
        planner = RoutePlanner(nodes[0].name, options)
        for missing in range(5, -1, -1):
            joined = {each.name for each in nodes[1 + missing :]}
            others = OtherNodes(joined, joined, joined)
            find_alternatives = partial(Alternatives.read, others, view.nodes, bgp_objects, options)
            routes = planner.plan(
                view, bgp, find_alternatives=find_alternatives, waiting_peers={"left", "right"}
            )
            require(len(routes.incomplete) == 2, "no route waits")
        require(not planner.plan(view, bgp).incomplete, "routes still wait")

    return {WAITS: measure_call(wait_and_announce)}


GROUPS: Final = (
    Group((HISTORY,), "nodes", 100, measure_history),
    Group((LISTS,), "connections", 6000, in_own_process(measure_lists)),
    Group((WAITS,), f"nodes, {SERVICES_PER_NODE} Services each", 100, in_own_process(measure_waits)),
)

if __name__ == "__main__":
    trio.run(objects.serve, _list_objects(int(sys.argv[1])))
