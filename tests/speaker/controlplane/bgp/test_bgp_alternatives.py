"""Tests when a node asks the routers to prefer other nodes: after a cordon, or while its pods terminate.

Such a node depreferences its routes.  Its open connections then go to other nodes, which
reset them, unless they are `persistent` and forward them back.  `working` nodes are up; `serving` ones also
have a speaker and kube-proxy.  Strings have a letter for each node.  `peer` and `ad` build a BGPPeer (`tor`)
and a BGPAdvertisement.  `Path` takes a route's communities first.  By default, the nodes are a, b and c, a is
cordoned, a and b have a ready pod, and b and c work, serve and are persistent.
"""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from bgp_lite.wire.attributes import GRACEFUL_SHUTDOWN, Path
from crier.election.candidates import ServiceOptions
from speaker.controlplane.bgp.alternatives import Alternatives, OtherNodes, OtherNodesWatch
from speaker.controlplane.bgp.config import BgpObjects
from speaker.controlplane.bgp.routes import RoutePlanner
from speaker.ipc.availability import Availability
from tests.speaker.controlplane.bgp.builders import WEB4, ad, bgp, cluster_view, peer
from tests.speaker.controlplane.builders import (
    configuration,
    cordoned,
    endpoint,
    node,
    on_node,
    service,
    slice_of,
    with_changes,
)

NORMAL = Path()
DEPREFERENCED = Path((GRACEFUL_SHUTDOWN,), local_pref=0, prepend=1)
TERMINATING = endpoint("a", ready=False, serving=True, terminating=True)
A, B = endpoint("a"), endpoint("b")  # ready pods on these nodes


def make_view(pods=(A, B), *, local=False, cordon="a"):  # `local`: externalTrafficPolicy Local
    found = [cordoned(name) if name in cordon else node(name) for name in "abc"]
    return cluster_view(service("web", WEB4, local=local), slices=[slice_of("web", *pods)], nodes=found)


class Speaker:
    """Plans the routes of node a."""

    def __init__(self, its_peer=None, its_ad=None, more_ads=(), more_peers=()):
        peers, ads = (its_peer or peer(), *more_peers), (its_ad or ad(), *more_ads)
        self._objects, self._configured = BgpObjects(peers, ads), bgp(*peers, *ads)
        self._planner = RoutePlanner("a", ServiceOptions())
        self.reads = 0  # how often a plan has read the other nodes; only depreferencing needs them

    def plan(self, view, working="bc", serving="bc", persistent="bc", *, outbid=False):
        def find():
            self.reads += 1
            others = OtherNodes(set(working), set(serving), set(persistent), outbid)
            return Alternatives.read(others, view.nodes, self._objects, ServiceOptions())

        return self._planner.plan(view, self._configured, find_alternatives=find)

    def path(self, view, **others):
        (found,) = self.plan(view, **others).by_peer["tor"].values()
        return found


@pytest.mark.parametrize(
    ("view", "others", "wanted"),
    [
        pytest.param(make_view(), {}, DEPREFERENCED, id="cordoned"),
        pytest.param(make_view(local=True), {}, DEPREFERENCED, id="cordoned, Local"),
        pytest.param(make_view([B], cordon=""), {}, NORMAL, id="only the pods are elsewhere"),
        pytest.param(make_view([A]), {}, NORMAL, id="all pods are here"),  # each connection needs a anyway
        pytest.param(make_view([TERMINATING]), {}, DEPREFERENCED, id="they terminate"),  # a is still cordoned
        pytest.param(make_view([TERMINATING], local=True), {}, NORMAL, id="the last resort"),  # no other pod
        pytest.param(make_view([TERMINATING, B], local=True, cordon=""), {}, DEPREFERENCED, id="a ready pod"),
        pytest.param(make_view(cordon="abc"), {}, NORMAL, id="all are cordoned"),
        pytest.param(make_view(local=True, cordon="ab"), {}, NORMAL, id="all with pods are cordoned"),
        pytest.param(make_view(), {"working": "b", "outbid": True}, NORMAL, id="a dead node is outbid"),
        pytest.param(make_view(), {"serving": ""}, NORMAL, id="no other serves"),
        pytest.param(make_view(), {"persistent": "b"}, NORMAL, id="one would reset"),  # c is not persistent
        pytest.param(make_view(), {"persistent": "b", "working": "b"}, DEPREFERENCED, id="that one is dead"),
        pytest.param(make_view(local=True), {"persistent": "b"}, DEPREFERENCED, id="that one has no route"),
    ],
)
def test_a_route_is_depreferenced_only_if_others_take_over_without_a_reset(view, others, wanted):
    assert Speaker().path(view, **others) == wanted


def test_a_node_that_alone_may_announce_keeps_its_normal_route():
    assert Speaker(its_ad=ad(nodeSelectors=on_node("a"))).path(make_view()) == NORMAL


def test_only_a_router_with_another_working_node_is_asked_to_prefer_others():
    speaker = Speaker(peer(nodeSelectors=on_node("a", "b")), more_peers=[peer("all")])
    view = make_view([A, B, endpoint("c")])
    assert speaker.path(view) == DEPREFERENCED
    tables = speaker.plan(view, working="c").by_peer  # the stale route of b would win at `tor`
    assert (*tables["tor"].values(), *tables["all"].values()) == (NORMAL, DEPREFERENCED)


def test_peers_with_the_same_address_are_one_router():
    of_a, of_b = (
        peer(name, peerAddress="192.0.2.1", nodeSelectors=on_node(on))
        for name, on in (("tor", "a"), ("x", "b"))
    )
    assert Speaker(of_a, more_peers=[of_b]).path(make_view()) == DEPREFERENCED


def test_the_as_path_stays_valid():
    """A peer in the node's own AS 64500 gets no prepended AS number, and 10 is the limit."""
    assert Speaker(its_peer=peer(peerASN=64500)).path(make_view()) == replace(DEPREFERENCED, prepend=0)
    assert Speaker(its_ad=ad(asPathPrepend=10)).path(make_view()) == replace(DEPREFERENCED, prepend=10)


def test_a_route_that_fills_a_message_is_depreferenced_without_a_longer_as_path():
    # These communities leave room in a 4096-byte UPDATE for one more, but not for another AS number as well.
    full = [f"large:1:1:{number}" for number in range(255)] + [f"1:{number}" for number in range(227)]
    ads = [ad(f"ad{start}", communities=full[start : start + 50]) for start in range(0, len(full), 50)]
    path = Speaker(more_ads=ads).path(make_view())
    assert (GRACEFUL_SHUTDOWN in path.communities, path.prepend) == (True, 0)


def test_a_cordon_and_its_end_change_only_the_paths():
    speaker, view, decisions = Speaker(), None, []
    for cordon, wanted in (("", NORMAL), ("a", DEPREFERENCED), ("", NORMAL)):
        view = with_changes(replace(view or make_view(), nodes=make_view(cordon=cordon).nodes), view)
        routes = speaker.plan(view)
        assert list(routes.by_peer["tor"].values()) == [wanted]
        decisions.append(routes.decisions)
    assert decisions[0] is decisions[2]  # the results for each Service were not computed again


def test_a_service_that_is_deleted_while_the_pools_change_leaves_nothing_behind():
    speaker = Speaker()
    speaker.plan(make_view())
    routes = speaker.plan(replace(make_view(), services={}, configuration=configuration()), serving="b")
    assert (routes.decisions, speaker.reads) == ({}, 1)  # only the first plan has read the other nodes


def test_a_cordoned_node_without_routes_keeps_its_plan_when_other_nodes_fail():
    speaker, view = Speaker(its_ad=ad(nodeSelectors=on_node("b"))), make_view()
    planned = speaker.plan(view)
    assert not any(planned.by_peer.values())
    assert speaker.plan(view, working="", serving="") is planned


def test_other_nodes_do_not_concern_a_node_that_stays():
    speaker, before = Speaker(), make_view(cordon="")
    planned = speaker.plan(before)
    assert speaker.plan(replace(before, nodes=make_view(cordon="b").nodes), persistent="") is planned
    assert speaker.reads == 0


def test_a_shared_address_stays_while_one_service_needs_the_node():
    services = [service(name, WEB4, local=True) for name in ("web", "mail")]
    slices = [slice_of("web", A, B), slice_of("mail", A)]
    speaker, view = Speaker(), cluster_view(*services, slices=slices, nodes=make_view().nodes.values())
    assert speaker.path(view) == NORMAL  # the only pod of `mail` is on a
    assert speaker.path(replace(view, services={"default/web": services[0]})) == DEPREFERENCED


async def test_a_change_of_persistence_causes_a_plan_only_while_it_matters(autojump_clock):
    """It matters from `read`, by which a plan uses the other nodes, until `forget`."""
    nodes = Availability(reachable=set("abc"), without_kube_proxy={"c"}, away={"d"})  # d has no speaker
    dataplane = SimpleNamespace(availability=nodes, hello=SimpleNamespace(node="a"))
    peers, plans = set(), []  # the persistent nodes, and what each new plan has read
    watch = OtherNodesWatch(dataplane, lambda: frozenset(peers), lambda: plans.append(watch.read()))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await trio.sleep(5)
        watch.read()
        peers.add("b")
        await trio.sleep(5)
        watch.forget()
        peers.clear()
        await trio.sleep(5)
        nursery.cancel_scope.cancel()
    assert plans == [OtherNodes(working=set("bcd"), serving={"b"}, persistent={"b"})]
