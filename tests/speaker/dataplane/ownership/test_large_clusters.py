"""An event of one node costs the other speakers little, also in a large cluster.

The speaker under test is "a", and its peers are n0, n1 and so on.  `Ownership` decides who responds for VIPs.

    joined_speaker(me, *candidates, others=...)   a speaker with one VIP, whose peers `others` are reachable
    set_reachable(ownership, peers, now)          gossip now reaches only these peers; returns the effects
    receive_record_from(ownership, peer, now)     the peer says that it owns the VIP
    record_receivers(effects)                     the peers to which these effects send the record
    start_with_peers(*names)                      gossip's table (`add` replaces a member), and a's `Peers`

`tiers=(n,)` makes all n candidates equally good, so that the VIP stays with its owner.  A cluster is large
above `LARGE`, 50 nodes.  There a node that is alone takes no VIPs, and one that reaches less than a tenth
takes a VIP only as one of its first `WITNESSES`, 10 candidates.  Only the first 10 running candidates test a
VIP and remind its owner (`is_witness`).  Gossip shares a VIP's `Record`: (version, owner, responder).  At
each `refresh`, `Peers` reads the members of `mark_member_changed`; its `tick` returns pings to their
nodes.  A node is `away` if only its speaker is down.  `speakers` are the peers that gossip knows, reachable
or not.  To *watch* a member is to ping it.  `decision_count` counts how often a VIP's owner was considered.
"""

from __future__ import annotations

import random
import sys
from dataclasses import replace

import pytest

from bench.large.simulation import LargeCluster
from memberlist import Reachable, State, UserMessage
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
from speaker.dataplane.peers.metadata import Ability, MemberMetadata
from speaker.dataplane.peers.pinger import Target
from speaker.dataplane.peers.view import PeerView
from speaker.dataplane.reports.members import MemberReport
from speaker.dataplane.settings import DataPlaneSettings
from speaker.ipc.connectivity import LARGE, Connectivity
from speaker.ipc.messages import HEADER, DesiredState, GroupedVips, Vip, decode_from_controlplane, encode
from tests.crier.election.owners import name_owner
from tests.speaker.dataplane.ownership.one_speaker import GossipMembers, start_with_peers
from tests.speaker.ownership_helpers import (
    CRIER,
    VIP,
    apply_state,
    desired_state,
    joined_speaker,
    receive_record_from,
    record_receivers,
    set_reachable,
)
from tests.tools.extended import extended


def peer_names(count):
    return [f"n{number}" for number in range(count)]


def count_calls(work):
    """Return the number of Python calls in `work`.  Unlike its duration, that is the same in each run."""
    calls = []
    sys.setprofile(lambda _, event, __: calls.append(event))
    try:
        work()
    finally:
        sys.setprofile(None)
    return calls.count("call")


@pytest.mark.parametrize("event", [extended("update"), "power-off"])
def test_the_packets_for_an_event_of_one_node_grow_no_faster_than_the_cluster(event):
    def count_packets(size):
        cluster = LargeCluster(size, 2 * size)  # nodes and VIPs; `places` has the owner of each VIP
        node = cluster.find_victim(set())  # one with an average number of VIPs
        its_vips = {vip for vip, owner in cluster.places.items() if owner == node}
        # `happen` causes an event, runs for some seconds, and returns the number of packets.
        per_idle_second = cluster.happen("nothing", "", seconds=1.0)
        packets = cluster.happen(event, node, seconds=4.0) - 4 * per_idle_second
        moved_vips = cluster.taken.keys()  # an update restarts only the speaker, so its node keeps the VIPs
        assert moved_vips == (its_vips if event == "power-off" else set())
        # A cache may point to a failed node for any VIP.
        assert cluster.announced == (cluster.places.keys() if event == "power-off" else its_vips)
        return packets

    assert count_packets(48) < 1.5 * 4 * count_packets(12)  # four times the nodes, and a margin


def test_the_work_for_a_member_that_dies_does_not_grow_with_the_cluster():
    def cost(size):
        names = peer_names(size)
        (members, peers), ownership = start_with_peers(*names), Ownership("a", has_gossip=True)
        ownership.update_members(peers.view, 0.0)
        ownership.handle_first_contact(0.0)
        apply_state(ownership, desired_state(*names, "a", tiers=(size + 1,)), 1.0)
        receive_record_from(ownership, "n0", 1.0)
        members.add("n0", State.LEFT)
        peers.mark_member_changed("n0")
        calls = count_calls(lambda: ownership.update_members(peers.refresh(2.0), 2.0))
        assert ownership.vip_state(VIP).owner == "n1"
        return calls

    assert cost(1000) < 1.1 * cost(20)


@pytest.mark.parametrize("sender", ["n0", None])
def test_a_speaker_that_starts_does_not_search_the_candidates_before_it_knows_the_members(sender):
    def cost(size):
        starting = Ownership("a", has_gossip=True)
        apply_state(starting, desired_state(*peer_names(size), "a", tiers=(size + 1,)), 0.0)
        return count_calls(lambda: starting.handle_records([(VIP, Record(1, "n0", "n0"))], 0.0, sender))

    cost(20)  # a warm-up
    assert cost(1000) == cost(20)


def start_without_the_list_of_members(size):
    """Return the core of a starting speaker, to which only n1 has spoken.  n0 owns the VIP."""
    members, nodes = GossipMembers(), frozenset({"a", *peer_names(size - 1)})  # only three are candidates
    message = DesiredState(1, desired_state("n0", "a", "n1", tiers=(3,)).vips, grouped=GroupedVips(nodes))
    state = DecodedState()
    list(DesiredStateDecoder("a").decode(decode_from_controlplane(encode(message)[HEADER:]), state))
    core = DataPlaneCore(DataPlaneSettings("a"), members.get, 0.0, random.Random(0))
    list(core.apply_desired_state(state, lambda: 0.0))
    list(core.handle_gossip_open(0.0))
    members.add("n1")
    core.peers.mark_member_changed("n1")
    core.ownership.handle_records([(VIP, Record(1, "n0", "n0"))], 0.1)
    list(core.handle_joined(0.6, has_list=False))  # `list` only runs the generator
    return core, members


def test_a_starting_speaker_takes_no_vip_while_the_list_of_members_is_on_its_way():
    core, members = start_without_the_list_of_members(size=LARGE + 1)
    list(core.tick(JOIN_TIMEOUT + 1))  # past the timeout of a small cluster
    assert not core.ownership.owns(VIP)

    members.add("n0")
    core.peers.mark_member_changed("n0")
    list(core.handle_joined(JOIN_TIMEOUT + 2))
    assert core.ownership.has_joined
    assert core.ownership.vip_state(VIP).owner == "n0"


@pytest.mark.parametrize(("size", "wait"), [(LARGE, 1.0), (LARGE + 1, LARGE_JOIN_TIMEOUT)])
def test_a_starting_speaker_responds_in_the_end_if_the_list_never_comes(size, wait):
    core, _ = start_without_the_list_of_members(size)  # only a large cluster waits for the list, for 10 s
    list(core.tick(wait))
    list(core.tick(wait + 1))
    assert core.ownership.owns(VIP)


def test_a_member_that_returns_costs_no_work_for_the_vips_that_wait_for_a_decision():
    def cost(count):
        names, ownership = peer_names(100), Ownership("a", has_gossip=True)
        vips = tuple(Vip(f"10.0.{each >> 8}.{each & 255}", (), (*names, "a")) for each in range(count))
        apply_state(ownership, DesiredState(1, vips), 0.0)
        while ownership.has_queued_work:
            ownership.tick(0.0)
        ownership.update_members(PeerView({"a", "n0"}), 1.0)  # queues all VIPs; a call decides only 32
        return count_calls(lambda: ownership.update_members(PeerView({"a", "n0", "n1"}), 1.0))

    cost(200)  # a warm-up
    assert cost(2000) == cost(200)


def test_only_the_first_candidates_remind_the_speaker_that_should_respond():
    names = peer_names(100)

    def reminds_n0(name):
        ownership = joined_speaker(name, *names, others=names)  # n0 is first, but has written no record
        return record_receivers(ownership.tick(1.0)) == ["n0"]

    assert list(filter(reminds_n0, names)) == names[1:WITNESSES]


def test_a_member_that_gossip_has_removed_no_longer_counts():
    members, peers = start_with_peers("b", "c")
    members.add("b", State.LEFT)
    peers.mark_member_changed("b")
    view = peers.refresh(1.0)
    # b has left, so it keeps no records any more, but its feature flags are still known.
    assert (view.reachable, view.record_keepers, set(view.crier_speakers)) == ({"a", "c"}, {"c"}, {"b", "c"})
    del members["b"]
    later = peers.refresh(2.0)
    assert set(later.members) == set(later.crier_speakers) == set(later.macs) == {"c"}
    assert set(view.members) == {"b", "c"}, "a view does not change"


@pytest.mark.parametrize(("size", "pings_suspect"), [(5, True), (100, False)])
def test_a_large_cluster_sends_pings_to_a_lost_node_but_not_to_a_suspected_one(size, pings_suspect):
    members, peers = start_with_peers(*peer_names(size))
    members["n0"] = replace(members["n0"], state=State.SUSPECT)
    peers.mark_member_changed("n0")
    peers.refresh(1.0)
    assert bool(peers.away_nodes.tick(1.0)) is pings_suspect
    members["n0"] = replace(members["n0"], reachable=False)
    peers.mark_member_changed("n0")
    peers.refresh(2.0)
    assert peers.away_nodes.tick(2.0) or peers.away_nodes.tick(2.01)


def test_the_report_of_members_shows_faults_that_arise_after_it_was_cached():
    members, peers = start_with_peers("b", "c", "d")
    report = MemberReport("a")
    assert all(each.reachable for each in report.make(peers.view, MemberMetadata())[0])
    members.add("b", abilities=int(Ability.LACKS_KUBE_PROXY), unheard=(7,))  # no ARP replies on network 7
    members.add("c", abilities=int(Ability.HAS_KUBE_PROXY))
    members.add("d", State.LEFT)
    for name in "bcd":
        peers.mark_member_changed(name)
    statuses, _ = report.make(peers.refresh(1.0), MemberMetadata())
    assert [(each.name, each.reachable, each.lacks_kube_proxy, each.unheard) for each in statuses] == [
        ("b", True, True, (7,)),
        ("c", True, False, ()),
        ("d", False, False, ()),
    ]


def test_find_owner_and_ownership_both_skip_a_next_candidate_whose_speaker_is_down():
    ownership = joined_speaker("d", "a", "b", "c", "d", others="abc", tiers=(4,))
    receive_record_from(ownership, "a", 0.0)
    set_reachable(ownership, {"c"}, 1.0, away={"b": {"eth0"}})
    # The arguments: the candidates, the network's ID, the tiers, and the former owner.
    assert ownership.vip_state(VIP).owner == name_owner(ownership.peers, "abcd", 0, (4,), "a") == "c"


def test_a_node_that_is_cut_off_from_a_large_cluster_takes_no_vips_and_watches_no_more_members():
    cluster = LargeCluster(60, 60)
    victim, before = cluster.find_victim(set()), dict(cluster.places)
    own = {vip for vip, node in before.items() if node == victim}
    watched = cluster.hosts[victim].core.detector.watched_names
    cluster.happen("cut off", victim, 0.9)  # runs for 0.9 s; the cut ends by itself after 1 s
    assert cluster.speakers[victim].answering.keys() == own
    assert cluster.hosts[victim].core.detector.watched_names == watched
    cluster.happen("nothing", "", 3.0)
    assert all(len(cluster.responders(vip)) == 1 for vip in before)
    assert all(cluster.places[vip] == node for vip, node in before.items() if node != victim)


@pytest.mark.parametrize("returning", [1, 20])
def test_a_node_that_was_alone_takes_over_a_second_after_the_last_member_has_returned(returning):
    others = set(peer_names(100))
    ownership = joined_speaker("a", "n99", "a", others=others)
    receive_record_from(ownership, "n99", 0.0)
    speakers = dict.fromkeys(ownership.peers.crier_speakers, CRIER)
    set_reachable(ownership, set(), 1.0, speakers=speakers)
    set_reachable(ownership, set(peer_names(returning)), 5.0, speakers=speakers)
    set_reachable(ownership, set(peer_names(returning)), 5.5, speakers=speakers)  # no further peer
    ownership.tick(5.9)
    assert not ownership.owns(VIP)
    ownership.tick(6.0)
    assert ownership.owns(VIP)


SIDES = {
    "the majority of a large cluster": (100, 60, True),
    "a few of a small cluster": (40, 2, True),
    "a few of a large cluster": (100, 2, False),
}


@pytest.mark.parametrize(("size", "reached", "takes_over"), SIDES.values(), ids=SIDES)
def test_a_late_candidate_stays_out_only_if_it_reaches_few_of_a_large_cluster(size, reached, takes_over):
    """Speaker a is the 11th candidate, and the first 10 fail.  Gossip later removes one of these."""
    names = peer_names(size)
    ownership = joined_speaker("a", *names[-WITNESSES:], "a", others=names)
    speakers = dict.fromkeys(ownership.peers.crier_speakers, CRIER)
    set_reachable(ownership, names[:reached], 1.0, speakers=speakers)
    assert ownership.owns(VIP) is ownership.is_witness(VIP) is takes_over
    decisions = ownership.decision_count
    set_reachable(ownership, names[:reached], 2.0, speakers=dict.fromkeys(names[:-1], CRIER))
    assert ownership.decision_count == decisions


@pytest.mark.parametrize(("size", "is_witness"), [(WITNESSES - 1, True), (WITNESSES, False)])
def test_a_node_that_is_no_candidate_is_a_witness_only_in_a_small_cluster(size, is_witness):
    """Among at most `WITNESSES` speakers, all are witnesses.  For an unknown VIP, they always are."""
    ownership = joined_speaker("a", "n0", others=peer_names(size))
    assert (ownership.is_witness(VIP), ownership.is_witness("192.0.2.99")) == (is_witness, True)


def test_a_node_that_was_alone_in_a_large_cluster_yields_its_vip_to_the_first_rival():
    ownership = joined_speaker("a", "a", "n0", others=peer_names(100))
    set_reachable(ownership, set(), 1.0, speakers=dict.fromkeys(ownership.peers.crier_speakers, CRIER))
    ownership.handle_records([(VIP, Record(9, "n0", "n0", was_alone=True))], 2.0, "n0")  # n0 was cut off, too
    assert not ownership.owns(VIP)  # a would win only if frames from the LAN had reached it meanwhile


def test_the_last_node_of_a_large_cluster_takes_over_when_gossip_has_forgotten_the_others():
    ownership = joined_speaker("a", "n99", "a", others=set(peer_names(100)))
    receive_record_from(ownership, "n99", 0.0)
    set_reachable(ownership, set(), 1.0, speakers=dict.fromkeys(ownership.peers.crier_speakers, CRIER))
    ownership.tick(60.0)
    assert not ownership.owns(VIP)
    set_reachable(ownership, set(), 60.0, speakers={})
    ownership.tick(61.0)
    assert ownership.owns(VIP)


def test_a_node_whose_kernel_replies_to_arp_counts_as_reached_without_its_speaker():
    members, peers = start_with_peers("b", "c", "d")
    for name in "bc":
        members[name] = replace(members[name], reachable=False)
        peers.mark_member_changed(name)
    peers.refresh(1.0)
    while (now := peers.away_nodes.next_deadline()) < 2.0:
        peers.tick(now)
        peers.away_nodes.handle_reply(Target(bytes(4), b"b".ljust(6)), "eth0")  # b's IP and MAC
    assert peers.refresh(2.0).connectivity == Connectivity(reached=3, known=4)  # a, b and d


def test_a_gossip_member_that_reaches_only_one_peer_does_not_ping_all_others():
    core = Simulation(seed=1, size=60, watch=True).hosts["n0"].core
    for entry in list(core.table.others())[1:]:
        entry.unreachable = True
    core.tick(core.detector.next_deadline())
    assert len(core.detector.watched_names) == MAX_WATCHED  # 32 of the 59


@pytest.mark.parametrize(
    ("size", "only_speaker_was_down", "receivers"), [(100, True, []), (100, False, ["b"]), (5, True, ["b"])]
)
def test_the_owners_of_a_large_cluster_send_no_records_to_a_restarted_speaker(
    size, only_speaker_was_down, receivers
):
    """It gets all records when it joins gossip, and a packet from each owner would flood it."""
    others = set(peer_names(size))
    owner = joined_speaker("a", "a", "b", others=others)
    set_reachable(owner, others, 1.0, away={"b": {"eth0"}} if only_speaker_was_down else {})
    effects = set_reachable(owner, {"b", *others}, 2.0)
    assert record_receivers(effects) == receivers


def test_a_message_costs_no_work_for_other_vips_that_wait_for_a_decision():
    names, ownership = peer_names(100), Ownership("a", has_gossip=True)
    vips = tuple(Vip(f"10.0.0.{each}", (), (*names, "a")) for each in range(200))
    apply_state(ownership, DesiredState(1, vips), 0.0)
    while ownership.has_queued_work:
        ownership.tick(0.0)
    ownership.update_members(PeerView({"a", "n0"}), 1.0)  # queues all VIPs; a call decides only 32
    before = ownership.decision_count
    for _ in range(2):
        ownership.handle_records([("10.0.0.199", Record(1, "n0", "n0"))], 1.0, "n0")
    assert (ownership.decision_count - before, ownership.vip_state("10.0.0.199").owner) == (1, "n0")
    assert ownership.has_queued_work


@pytest.mark.parametrize("size", [5, 100])
def test_a_message_does_not_make_the_speaker_read_the_changed_members(size):
    members, peers = start_with_peers(*peer_names(size))
    peer_protocol = PeerProtocol(Ownership("a", has_gossip=True), peers)
    peer_protocol.handle(Reachable(members["n0"]), 1.0, 1.0)
    peer_protocol.handle(UserMessage(messages.encode(messages.Records("n0", ()))), 1.0, 1.0)
    assert peers.is_outdated  # n0's change is still unread


@pytest.mark.parametrize("size", [20, 100])
def test_only_a_few_speakers_of_a_large_cluster_correct_an_old_record(size):
    names = peer_names(size)
    former, owner = names[-2:]

    def corrects(name):  # does it answer peer x's outdated record with the newest one?
        ownership = joined_speaker(name, *names, others=names, tiers=(size,))
        ownership.handle_records([(VIP, Record(5, owner, owner))], 1.0)
        return "x" in record_receivers(ownership.handle_records([(VIP, Record(4, former, former))], 2.0, "x"))

    assert list(filter(corrects, names)) == (names if size == 20 else [*names[:WITNESSES], former, owner])
