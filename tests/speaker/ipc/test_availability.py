"""One value says whether a node can serve an address.  It is the same in both processes of a speaker.

`check_serving(node, 0)` returns it for the network with the ID 0.  `name_owner` takes the view, the
candidates, that ID, the sizes of the *tiers* of equally good candidates, and the present owner.
`prefer_first` asks for a move to the first candidate.  `UNHEARD`: the node's ARP replies get lost.
`CUT_OFF`: ARP fails in both directions.  `UNCONFIRMED` (`can_serve` None): its kube-proxy starts, so it keeps
its VIPs, and gets only those that have lost their owner and have no healthy candidate.
"""

from __future__ import annotations

from typing import Any, Final

import pytest

from memberlist import Node, State
from speaker.controlplane.l2.own_faults import list_own_faults
from speaker.dataplane.peers import metadata as member_metadata
from speaker.dataplane.peers.metadata import Ability, MemberMetadata
from speaker.dataplane.peers.view import Peers, PeerView
from speaker.dataplane.reports.members import MemberReport
from speaker.ipc.availability import Serving
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import GroupedVip, GroupedVips, Members, NodeGroup
from tests.crier.election.owners import name_owner
from tests.speaker.controlplane.dataplane_states import hello_of

_HEALTHY: Final = {"abilities": int(Ability.HAS_KUBE_PROXY)}
TEST_RESULTS: Final[dict[Serving, dict[str, Any]]] = {
    Serving.YES: _HEALTHY,
    Serving.UNCONFIRMED: {"abilities": int(Ability.LACKS_KUBE_PROXY)},
    Serving.NO_KUBE_PROXY: {"abilities": int(Ability.LACKS_KUBE_PROXY | Ability.KUBE_PROXY_FAILED)},
    Serving.INTERFACE_DOWN: {**_HEALTHY, "unable": (0,)},
    Serving.INTERFACE_MISSING: {**_HEALTHY, "missing": (0,)},
    Serving.UNHEARD: {**_HEALTHY, "unheard": (0,)},
    Serving.CUT_OFF: {**_HEALTHY, "unheard": (0,), "cut_off": (0,)},
}
"""The gossip metadata for each state.  Tuples list network IDs."""
FAULTS = [serving for serving in TEST_RESULTS if serving.can_serve is False]


def views_of_both_planes(**nodes: Serving) -> tuple[PeerView, DataPlaneState]:
    """Return what both processes on node a know if the speakers have these results of their tests."""
    results: dict[str, Any] = {name: MemberMetadata(**TEST_RESULTS[each]) for name, each in nodes.items()}
    alive = {"state": State.ALIVE, "reachable": True, "incarnation": 1, "changed_at": 0.0}
    members = {
        name: Node(name, "192.0.2.1", 7946, meta=member_metadata.encode(each), **alive)
        for name, each in results.items()
    }
    peers = Peers("a", members.get, 300.0)  # 300: seconds for which a node keeps its VIPs without a speaker
    peers.set_own_metadata(results["a"])
    for name in members:
        peers.mark_member_changed(name)
    statuses, _ = MemberReport("a").make(peers.refresh(0.0), results["a"])
    return peers.view, DataPlaneState(hello_of("a"), Members(statuses, joined=True))


@pytest.mark.parametrize("serving", TEST_RESULTS)
def test_both_processes_find_the_same_reason(serving: Serving) -> None:
    view, state = views_of_both_planes(a=serving, b=serving, c=Serving.YES)
    for node in "ab":
        assert view.check_serving(node, 0) is state.availability.check_serving(node, 0) is serving
    assert state.availability.list_impaired() == (set() if serving is Serving.YES else {"a", "b"})


@pytest.mark.parametrize(
    ("own", "other", "can_serve"),
    [
        (Serving.YES, Serving.NO_KUBE_PROXY, True),
        (Serving.NO_KUBE_PROXY, Serving.YES, False),
        (Serving.UNCONFIRMED, Serving.YES, None),
        (Serving.NO_KUBE_PROXY, Serving.NO_KUBE_PROXY, True),  # an eBPF plugin replaces kube-proxy
        (Serving.NO_KUBE_PROXY, Serving.UNCONFIRMED, True),
        (Serving.CUT_OFF, Serving.YES, True),  # `can_serve()` ignores the faults of single networks
    ],
    ids=["works", "never ran", "starts", "eBPF", "eBPF and a new speaker", "only a LAN"],
)
def test_a_node_needs_kube_proxy_only_if_another_one_has_it(own, other, can_serve):
    assert views_of_both_planes(a=own, b=other)[1].can_serve() is can_serve


def test_nothing_is_known_before_the_members_are_and_without_gossip_nothing_is_compared() -> None:
    assert DataPlaneState(hello_of("a")).can_serve() is None
    assert DataPlaneState(hello_of("a", membership=False)).can_serve() is True


@pytest.mark.parametrize("fault", FAULTS)
def test_a_node_that_cannot_serve_loses_its_vip_even_to_a_worse_tier(fault: Serving) -> None:
    view, _ = views_of_both_planes(a=fault, b=Serving.UNCONFIRMED, c=Serving.YES)
    assert name_owner(view, "abc", 0, (1, 2), "a") == "c"


# With `INTERFACE_DOWN`, a node gets no packets at all, so it is never the owner.
@pytest.mark.parametrize("fault", [each for each in FAULTS if each is not Serving.INTERFACE_DOWN])
def test_a_vip_stays_if_no_candidate_can_serve_it(fault: Serving) -> None:
    view, _ = views_of_both_planes(a=fault, b=fault, c=Serving.UNCONFIRMED, other=Serving.YES)
    # A lack of kube-proxy counts only because `other`, which is no candidate, has one.
    assert name_owner(view, "abc", 0, (3,), "b", prefer_first=True) == "b"
    assert name_owner(view, "abc", 0, (3,), "dead") == "c", "it has failed no test"


@pytest.mark.parametrize("serving", TEST_RESULTS)
def test_the_status_document_names_the_fault_of_its_node(serving: Serving) -> None:
    group = NodeGroup((frozenset("ab"),), ("net1",))  # the candidates of a VIP, and its interface
    grouped = GroupedVips(frozenset("ab"), (group,), (GroupedVip("192.0.2.9", (), 0, ""),))
    faults = list_own_faults(views_of_both_planes(a=serving, b=Serving.YES)[1], grouped)
    assert [each.reason for each in faults] == ([serving.name.lower()] if serving in FAULTS else [])
