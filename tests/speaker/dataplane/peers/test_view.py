"""Tests how gossip members and their metadata become speaker a's view of its peers.

`Viewer` is that speaker, by default with the peers b and c.  Its methods return the view after the change.
"""

import pytest

from crier.election.ranking import Reason
from memberlist import State
from speaker.dataplane.l2.carrier import SETTLE_TIME
from speaker.dataplane.peers.metadata import Ability, MemberMetadata
from speaker.ipc.availability import Serving
from speaker.ipc.connectivity import Connectivity
from tests.speaker.dataplane.peers.viewer import Viewer, find_target

VLAN, OTHER_VLAN = 7, 8


@pytest.mark.parametrize(
    ("field", "serving"),
    [
        ("unable", Serving.INTERFACE_DOWN),
        ("unheard", Serving.UNHEARD),
        ("cut_off", Serving.CUT_OFF),
        ("missing", Serving.INTERFACE_MISSING),
    ],
)
def test_a_fault_counts_while_a_speaker_publishes_it(field, serving):
    a, fault = Viewer(), {field: (VLAN,)} | ({"unheard": (VLAN,)} if field == "cut_off" else {})
    healthy = a.view
    a.peers.set_own_metadata(MemberMetadata(**fault))
    assert a.view.check_serving("a", VLAN) is serving
    assert a.change("a", incarnation=2).check_serving("a", VLAN) is serving, "gossip has older metadata"
    view = a.gossip("b", **fault)
    assert [view.check_serving("b", each) for each in (VLAN, OTHER_VLAN)] == [serving, Serving.YES]
    a.peers.set_own_metadata(MemberMetadata())
    assert getattr(a.gossip("b"), field) == getattr(healthy, field)


def test_a_hiccup_of_an_own_link_counts_before_the_peers_know_of_it():
    a = Viewer()
    assert not a.view.unable
    a.peers.own_link_hiccups = frozenset({VLAN})
    view = a.peers.refresh(a.now)
    assert [view.has_interface("a", each) for each in (VLAN, OTHER_VLAN)] == [False, True]


@pytest.mark.parametrize(
    ("quorum", "is_disabled", "serves"), [(2, False, True), (3, False, False), (0, True, False)]
)
def test_a_speaker_serves_nothing_without_its_quorum_or_its_gossip_address(quorum, is_disabled, serves):
    a = Viewer()
    a.peers.quorum, a.peers.is_disabled = quorum, is_disabled
    assert a.power_off("b").has_interface("a", VLAN) == serves


def test_a_member_of_another_program_does_not_count_as_one_of_criers_speakers():
    view = Viewer().change("c", meta=None)
    assert (view.crier_speakers, view.connectivity) == ({"a", "b"}, Connectivity(2, 2))


def test_a_node_has_persistence_while_its_speaker_says_so():
    a = Viewer()
    assert a.gossip("b", can=Ability.KEEPS_CONNECTIONS).with_persistence == {"b"}
    assert not a.gossip("b").with_persistence


def test_a_dead_speaker_still_gets_records_but_one_that_has_left_does_not():
    a = Viewer()
    a.gossip("b", State.DEAD)
    assert a.gossip("c", State.LEFT).record_keepers == {"b"}


def test_only_a_cordoned_node_whose_speaker_has_left_is_shutting_down():
    a = Viewer("bcd")
    a.peers.leaving = {"b", "c", "unknown"}
    a.gossip("b", State.LEFT)
    a.gossip("c", State.DEAD)
    assert a.gossip("d", State.LEFT).list_shutting_down() == ("b",)


@pytest.mark.parametrize("state", [State.DEAD, State.LEFT])
def test_a_member_is_known_until_gossip_removes_it(state):
    a = Viewer()
    a.silence("b")
    a.gossip("b", state, unable=(VLAN,), stopping=True)
    assert a.run(1.0).macs["b"].macs == (find_target("b", 0).mac, find_target("b", 1).mac)
    view = a.remove("b")
    for known in (view.members, view.macs, view.crier_speakers, view.unable, view.record_keepers, view.down):
        assert "b" not in known


def test_a_removed_node_is_not_down_for_ever():
    a = Viewer()
    a.power_off("b")
    assert a.run(1.0).down == {"b"}
    assert not a.remove("b").down


def test_a_refresh_reads_only_the_members_that_may_have_changed():
    a = Viewer()
    a.gossip("b", State.DEAD)
    before = a.gossip("b")
    del a.members["b"], a.members["c"]  # a lookup would remove them from the view
    view = a.peers.refresh(a.now)
    assert view.members == before.members
    assert view.macs is before.macs
    assert view.macs.keys() == {"b", "c"}


@pytest.mark.parametrize("away", ["", "b", "c"])
def test_a_node_lacks_kube_proxy_only_while_it_works_and_another_working_node_has_one(away):
    a = Viewer("bcde")
    can = {"b": Ability.LACKS_KUBE_PROXY, "c": Ability.HAS_KUBE_PROXY}
    assert not a.gossip("b", can=can["b"]).without_kube_proxy
    a.gossip("c", can=can["c"])
    a.gossip("d", can=Ability.LACKS_KUBE_PROXY | Ability.KUBE_PROXY_FAILED)
    for name in away:
        a.make_away(name, can=can[name])
    assert (a.view.without_kube_proxy, a.view.kube_proxy_failed) == ({"b", "d"}, {"d"})
    a.silence("d")
    a.change("d", state=State.DEAD, reachable=False)
    assert a.run(0.1).without_kube_proxy == {"b"}
    assert not a.gossip("c", State.LEFT, can=can["c"]).without_kube_proxy


def lose_power(a):
    a.power_off("b")


def lose_vlan(a):
    a.gossip("b", unable=(VLAN,))


def leave(a):
    a.gossip("b", State.LEFT)


def lose_all_peers(a):
    for name in "cb":
        a.power_off(name)
    a.gossip("c")


def lose_own_vlan(a):
    a.peers.set_own_metadata(MemberMetadata(unable=(VLAN,)))
    a.peers.refresh(a.now)
    a.peers.set_own_metadata(MemberMetadata())


@pytest.mark.parametrize(
    ("fail", "flapping"),
    [
        (lose_power, {"b"}),
        (lose_vlan, {"b"}),
        (leave, set()),
        (lose_all_peers, set()),
        (lose_own_vlan, set()),
    ],
)
def test_a_peer_flaps_after_its_second_unannounced_failure(fail, flapping):
    a = Viewer()
    for _ in range(2):
        assert not a.run(2 * SETTLE_TIME).flapping
        fail(a)
        view = a.gossip("b")
        a.peers.refresh(a.now)
    assert view.flapping == flapping
    assert {(doubt.name, doubt.reason) for doubt in view.doubts} == {(n, Reason.FLAPPING) for n in flapping}


def test_a_speaker_that_was_cut_off_forgets_which_peers_have_flapped():
    a = Viewer()
    for _ in range(2):
        a.power_off("b")
        a.gossip("b")
    assert a.view.flapping == {"b"}
    lose_all_peers(a)
    assert not a.view.flapping


def test_the_messages_about_one_pulled_cable_count_as_one_failure():
    a = Viewer()
    a.run(2 * SETTLE_TIME)
    for unable in ((VLAN,), (), (VLAN, OTHER_VLAN)):
        a.gossip("b", unable=unable)
        a.peers.refresh(a.now)
    a.run(2 * SETTLE_TIME)
    assert not a.gossip("b", unable=(VLAN,)).flapping, "an interface that returns is no failure"


def test_news_of_a_lost_interface_just_after_a_nodes_return_is_no_second_failure():
    a = Viewer()
    a.run(2 * SETTLE_TIME)
    a.power_off("b")
    a.gossip("b")
    assert not a.gossip("b", unable=(VLAN,)).flapping


def test_a_speaker_that_dies_and_is_removed_between_two_views_no_longer_counts_as_running():
    a = Viewer()
    a.silence("b")
    a.peers.mark_member_changed("b")
    a.remove("b")
    assert a.run(1.0).reachable == {"a", "c"}
    assert "b" not in a.peers.refresh(a.now).members
