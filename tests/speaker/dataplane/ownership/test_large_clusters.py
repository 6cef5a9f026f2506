"""An event of one node costs the others little, also in a large cluster."""

from __future__ import annotations

import random
import sys
from dataclasses import replace
from functools import cache

import pytest

from bench.large.simulation import LargeCluster
from crier.election.owner import find_owner
from memberlist import Node, Reachable, State, UserMessage
from memberlist.testing import Simulation
from memberlist.watchers.detector import MAX_WATCHED
from speaker.dataplane.dataplane_core import DataPlaneCore
from speaker.dataplane.desired_state import DecodedState, DesiredStateDecoder
from speaker.dataplane.ownership import messages
from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.election import WITNESSES
from speaker.dataplane.ownership.handover import JOIN_TIMEOUT, LARGE_JOIN_TIMEOUT
from speaker.dataplane.ownership.peer_protocol import PeerProtocol
from speaker.dataplane.ownership.record import Record
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.away_nodes import Target
from speaker.dataplane.peers.metadata import ABILITIES, Ability, MemberMetadata
from speaker.dataplane.peers.view import Peers, PeerView
from speaker.dataplane.reports.members import MemberReport
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc.connectivity import LARGE, Connectivity
from speaker.ipc.messages import HEADER, DesiredState, GroupedVips, Vip, decode_from_controlplane, encode
from tests.speaker.announcers import VIP, apply, desired, member, sees, take, told
from tests.tools.extended import extended


@cache
def happen(nodes, event):
    """Return the packets that an event causes, the VIPs that are announced, and those of the victim."""
    cluster = LargeCluster(nodes, 2 * nodes)
    victim, idle = cluster.find_victim(set()), cluster.happen("nothing", "", 1.0)
    own = {address for address, node in cluster.places.items() if node == victim}
    packets = cluster.happen(event, victim, 4.0) - 4 * idle
    assert cluster.taken.keys() == (own if event == "power-off" else set())
    return packets, cluster.announced - own


@pytest.mark.parametrize("event", [extended("update"), "power-off"])
def test_packets_grow_with_the_nodes_and_no_faster_and_no_other_vip_is_announced(event):
    (few, announced), (many, more) = happen(12, event), happen(48, event)
    assert many < 1.5 * 4 * few
    assert announced == more == set()


class Members(dict):
    def add(self, name, state=State.ALIVE, **metadata):
        meta = member_metadata.encode(MemberMetadata(**{"abilities": int(ABILITIES), **metadata}))
        self[name] = Node(name, "192.0.2.1", 7946, state, state is State.ALIVE, 1, meta, 0.0)


def know(*names, **options):
    members = Members()
    peers = Peers("a", members.get, 300.0, **options)
    for name in names:
        members.add(name, macs=(name.encode().ljust(6),), addresses=(bytes(4),))
        peers.notice(name)
    peers.refresh(0.0)
    return members, peers


def count_calls(work):
    calls = []
    sys.setprofile(lambda _, event, __: calls.append(event))
    try:
        work()
    finally:
        sys.setprofile(None)
    return calls.count("call")


def test_the_work_for_a_member_that_dies_does_not_grow_with_the_cluster():
    def cost(size):
        names = [f"n{number}" for number in range(size)]
        (members, peers), announcer = know(*names), Ownership("a", has_gossip=True)
        announcer.update_members(peers.view, 0.0)
        announcer.handle_first_contact(0.0)
        apply(announcer, desired(*names, "a", tiers=(size + 1,)), 1.0)
        take(announcer, "n0", 1.0)
        members.add("n0", State.LEFT)
        peers.notice("n0")
        calls = count_calls(lambda: announcer.update_members(peers.refresh(2.0), 2.0))
        assert announcer.vip(VIP).owner == "n1"
        return calls

    assert cost(1000) < 1.1 * cost(20)


@pytest.mark.parametrize("sender", ["n0", None])
def test_a_speaker_that_starts_does_not_search_the_candidates_before_it_knows_the_members(sender):
    def cost(size):
        starting = Ownership("a", has_gossip=True)
        apply(starting, desired(*(f"n{number}" for number in range(size)), "a", tiers=(size + 1,)), 0.0)
        return count_calls(lambda: starting.handle_records([(VIP, Record(1, "n0", "n0"))], 0.0, sender))

    assert cost(1000) == cost(20)


def start_without_the_list_of_members(size):
    """Return the core of a starting speaker, to which only n1 has spoken.  n0 owns the VIP.

    The cluster has `size` nodes, but the VIP only three candidates, as with externalTrafficPolicy Local.
    """
    members, nodes = Members(), frozenset({"a", *(f"n{number}" for number in range(size - 1))})
    message = DesiredState(1, desired("n0", "a", "n1", tiers=(3,)).vips, grouped=GroupedVips(nodes))
    state = DecodedState()
    list(DesiredStateDecoder("a").decode(decode_from_controlplane(encode(message)[HEADER:]), state))
    core = DataPlaneCore(DataPlaneSettings("a"), members.get, 0.0, random.Random(0))
    list(core.apply_desired_state(state, lambda: 0.0))
    list(core.handle_gossip_open(0.0))
    members.add("n1")
    core.peers.notice("n1")
    core.ownership.handle_records([(VIP, Record(1, "n0", "n0"))], 0.1)
    list(core.handle_joined(0.6, has_list=False))
    return core, members


def test_a_starting_speaker_takes_no_vip_while_the_list_of_members_is_on_its_way():
    core, members = start_without_the_list_of_members(size=LARGE + 1)
    list(core.tick(JOIN_TIMEOUT + 1))
    assert not core.ownership.owns(VIP)

    members.add("n0")
    core.peers.notice("n0")
    list(core.handle_joined(JOIN_TIMEOUT + 2))
    assert core.ownership.may_respond
    assert core.ownership.vip(VIP).owner == "n0"


@pytest.mark.parametrize(("size", "wait"), [(LARGE, 1.0), (LARGE + 1, LARGE_JOIN_TIMEOUT)])
def test_a_starting_speaker_responds_in_the_end_if_the_list_never_comes(size, wait):
    core, _ = start_without_the_list_of_members(size)
    list(core.tick(wait))
    list(core.tick(wait + 1))
    assert core.ownership.owns(VIP)


def test_a_member_that_returns_costs_no_work_for_the_vips_that_wait_for_a_decision():
    def cost(count):
        names, announcer = [f"n{number}" for number in range(100)], Ownership("a", has_gossip=True)
        vips = tuple(Vip(f"10.0.{each >> 8}.{each & 255}", (), (*names, "a")) for each in range(count))
        apply(announcer, DesiredState(1, vips), 0.0)
        while announcer.busy:
            announcer.tick(0.0)
        announcer.update_members(PeerView({"a", "n0"}), 1.0)
        return count_calls(lambda: announcer.update_members(PeerView({"a", "n0", "n1"}), 1.0))

    assert cost(2000) == cost(200)


def test_only_a_few_speakers_remind_the_one_that_must_answer():
    names = [f"n{number}" for number in range(100)]
    reminding = [name for name in names if told(member(name, *names, others=names).tick(1.0)) == ["n0"]]
    assert reminding == names[1:WITNESSES]


def test_a_member_that_gossip_has_removed_no_longer_counts():
    members, peers = know("b", "c")
    members.add("b", State.LEFT)
    peers.notice("b")
    view = peers.refresh(1.0)
    assert (view.reachable, view.record_keepers, set(view.abilities)) == ({"a", "c"}, {"c"}, {"b", "c"})
    del members["b"]
    later = peers.refresh(2.0)
    assert set(later.members) == set(later.abilities) == set(later.macs) == {"c"}
    assert set(view.members) == {"b", "c"}, "a view does not change"


@pytest.mark.parametrize(("size", "asks"), [(5, True), (100, False)])
def test_a_rumour_does_not_make_a_large_cluster_query_a_node(size, asks):
    members, peers = know(*(f"n{number}" for number in range(size)))
    members["n0"] = replace(members["n0"], state=State.SUSPECT)
    peers.notice("n0")
    peers.refresh(1.0)
    assert bool(peers.tick(1.0)) is asks
    members["n0"] = replace(members["n0"], reachable=False)
    peers.notice("n0")
    peers.refresh(2.0)
    assert peers.tick(2.0) or peers.tick(2.01)


def test_the_report_names_the_nodes_that_are_not_fit_or_do_not_run():
    members, peers = know("b", "c", "d")
    report = MemberReport("a")
    assert all(each.reachable for each in report.make(peers.view, MemberMetadata())[0])
    members.add("b", abilities=int(Ability.LACKS_KUBE_PROXY), unheard=(7,))
    members.add("c", abilities=int(Ability.HAS_KUBE_PROXY))
    members.add("d", State.LEFT)
    for name in "bcd":
        peers.notice(name)
    statuses, _ = report.make(peers.refresh(1.0), MemberMetadata())
    assert [(each.name, each.reachable, each.lacks_kube_proxy, each.unheard) for each in statuses] == [
        ("b", True, True, (7,)),
        ("c", True, False, ()),
        ("d", False, False, ()),
    ]


def test_a_tool_elects_as_the_speakers_do_while_the_next_candidate_is_away():
    announcer = member("d", "a", "b", "c", "d", others="abc", tiers=(4,))
    take(announcer, "a", 0.0)
    sees(announcer, {"c"}, 1.0, away={"b": {"eth0"}})
    assert announcer.vip(VIP).owner == find_owner(announcer.peers, "abcd", 0, (4,), "a") == "c"


def test_a_node_that_is_cut_off_from_a_large_cluster_takes_no_vips_and_watches_no_more_members():
    cluster = LargeCluster(60, 60)
    victim, before = cluster.find_victim(set()), dict(cluster.places)
    own = {vip for vip, node in before.items() if node == victim}
    watched = cluster.hosts[victim].core.detector.watched_names
    cluster.happen("cut off", victim, 0.9)
    assert cluster.speakers[victim].answering.keys() == own
    assert cluster.hosts[victim].core.detector.watched_names == watched
    cluster.happen("nothing", "", 3.0)
    assert all(len(cluster.answering(vip)) == 1 for vip in before)
    assert all(cluster.places[vip] == node for vip, node in before.items() if node != victim)


@pytest.mark.parametrize("returning", [1, 20])
def test_a_node_that_was_alone_takes_over_when_no_more_members_return(returning):
    others = {f"n{number}" for number in range(100)}
    announcer = member("a", "n99", "a", others=others)
    take(announcer, "n99", 0.0)
    speakers = announcer.peers.abilities
    sees(announcer, set(), 1.0, speakers=speakers)
    sees(announcer, {f"n{number}" for number in range(returning)}, 5.0, speakers=speakers)
    announcer.tick(5.9)
    assert not announcer.owns(VIP)
    announcer.tick(6.0)
    assert announcer.owns(VIP)


def test_the_last_node_of_a_large_cluster_takes_over_when_gossip_has_forgotten_the_others():
    announcer = member("a", "n99", "a", others={f"n{number}" for number in range(100)})
    take(announcer, "n99", 0.0)
    sees(announcer, set(), 1.0, speakers=announcer.peers.abilities)
    announcer.tick(60.0)
    assert not announcer.owns(VIP)
    sees(announcer, set(), 60.0, speakers={})
    announcer.tick(61.0)
    assert announcer.owns(VIP)


def test_a_node_whose_kernel_answers_counts_as_reached():
    members, peers = know("b", "c", "d")
    for name in "bc":
        members[name] = replace(members[name], reachable=False)
        peers.notice(name)
    peers.refresh(1.0)
    while (now := peers.away_nodes.next_deadline()) < 2.0:
        peers.tick(now)
        peers.away_nodes.handle_arp_reply(Target(bytes(4), b"b".ljust(6)), "eth0")
    assert peers.refresh(2.0).connectivity == Connectivity(reached=3, known=4)


def test_a_member_that_reaches_few_others_does_not_watch_all():
    core = Simulation(seed=1, size=60, watch=True).hosts["n0"].core
    for entry in list(core.table.others())[1:]:
        entry.unreachable = True
    core.tick(core.detector.next_deadline())
    assert len(core.detector.watched_names) == MAX_WATCHED


@pytest.mark.parametrize(
    ("size", "was_away", "tells"), [(100, True, False), (100, False, True), (5, True, True)]
)
def test_the_owners_of_a_large_cluster_do_not_flood_a_speaker_that_starts(size, was_away, tells):
    others = {f"n{number}" for number in range(size)}
    owner = member("a", "a", "b", others=others)
    sees(owner, others, 1.0, away={"b": {"eth0"}} if was_away else {})
    assert (told(sees(owner, {"b", *others}, 2.0)) == ["b"]) is tells


def test_a_message_costs_no_work_for_other_vips_that_wait_for_a_decision():
    names, announcer = [f"n{number}" for number in range(100)], Ownership("a", has_gossip=True)
    vips = tuple(Vip(f"10.0.0.{each}", (), (*names, "a")) for each in range(200))
    apply(announcer, DesiredState(1, vips), 0.0)
    while announcer.busy:
        announcer.tick(0.0)
    announcer.update_members(PeerView({"a", "n0"}), 1.0)
    before = announcer.decided
    for _ in range(2):
        announcer.handle_records([("10.0.0.199", Record(1, "n0", "n0"))], 1.0, "n0")
    assert (announcer.decided - before, announcer.vip("10.0.0.199").owner) == (1, "n0")
    assert announcer.busy


@pytest.mark.parametrize("size", [5, 100])
def test_a_message_makes_no_new_view(size):
    members, peers = know(*(f"n{number}" for number in range(size)))
    peer_protocol = PeerProtocol(Ownership("a", has_gossip=True), peers, random.Random(1))
    peer_protocol.handle(Reachable(members["n0"]), 1.0, 1.0)
    peer_protocol.handle(UserMessage(messages.encode(messages.Records("n0", ()))), 1.0, 1.0)
    assert peers.is_outdated


@pytest.mark.parametrize("size", [20, 100])
def test_only_a_few_speakers_of_a_large_cluster_correct_an_old_record(size):
    names = [f"n{number}" for number in range(size)]
    former, owner = names[-2:]

    def corrects(name):
        announcer = member(name, *names, others=names, tiers=(size,))
        announcer.handle_records([(VIP, Record(5, owner, owner))], 1.0)
        return "x" in told(announcer.handle_records([(VIP, Record(4, former, former))], 2.0, "x"))

    assert list(filter(corrects, names)) == (names if size == 20 else [*names[:WITNESSES], former, owner])
