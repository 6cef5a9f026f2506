"""Tests the planned routes, and MetalLB's reasons for Services that are not announced.

`peer` and `ad` build a BGPPeer (`tor`: IPv4, eBGP for our AS 64500) and a BGPAdvertisement.  `bgp` builds the
configuration of node a (`ME`), with the dual-stack pool `default`; it raises ConfigError, except for the
lesser faults in `waiting`.  `cluster_view()` has the nodes a and b, and the Service `web` with `WEB4` =
10.20.30.1 and a pod on each node (`EVERYWHERE`).  `plan_routes` plans for a, or the given node.  A `Path`
begins with (communities, large communities, local preference).  `Substitutes`, the other nodes that would
announce a Service, are passed if this node's kube-proxy has failed.  `drain` names the VIPs that should leave
a node, or `*`.  A decision's `objection` says why this node would announce nothing even if it had a suitable
peer, and its `root_cause` what to fix if no node announces the Service.  `WEB6` is fc00:f853:ccd:e799::1.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address
from typing import Any

import msgspec
import pytest

from bgp_lite.wire.attributes import GRACEFUL_SHUTDOWN, Path
from crier.election.candidates import ServiceOptions
from crier.election.reasons import NotAnnounceable, Obstacle, UsedByNode
from crier.kube.model.bfdprofile import BfdProfile, BfdProfileObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.community import CommunityObject
from crier.kube.model.node import Node
from crier.kube.model.service import Service
from crier.policy.node_addresses import NodeAddress
from speaker.controlplane.bgp.config import BgpConfiguration, BgpObjects
from speaker.controlplane.bgp.reasons import find_unrouted
from speaker.controlplane.bgp.routes import RoutePlanner, Routes
from speaker.controlplane.bgp.service_routes import NotRouted
from speaker.controlplane.bgp.substitutes import Substitutes
from tests.speaker.controlplane.bgp.builders import (
    EVERYWHERE,
    ME,
    WEB4,
    WEB6,
    ad,
    bgp,
    cluster_view,
    encode_object,
    peer,
    plan_routes,
)
from tests.speaker.controlplane.builders import (
    configuration,
    endpoint,
    node,
    on_node,
    pool_object,
    service,
    slice_of,
    view,
    with_labels,
)
from tests.tools.contained import raise_bug
from tests.tools.strict import ConfigError

ONE_ONE, ONE_TWO = 1 << 16 | 1, 1 << 16 | 2  # the communities 1:1 and 1:2
GOLD = with_labels(tier="gold")


def paths(routes: Routes, peer_name: str = "tor") -> dict[str, Path]:
    return {str(prefix): path for prefix, path in routes.by_peer[peer_name].items()}


def objection(routes: Routes, key: str = "default/web") -> Obstacle | NotRouted | None:
    return routes.decisions[key].objection


# -- routes


def test_a_service_is_a_host_route_at_every_peer() -> None:
    routes = plan_routes(bgp(peer(), peer("other"), ad()), cluster_view())
    assert paths(routes) == paths(routes, "other") == {f"{WEB4}/32": Path()}
    assert routes.decisions["default/web"].peers == ("other", "tor")


def test_an_address_that_a_node_has_gets_no_route() -> None:
    """A host route to it would lead the node's own traffic to other nodes."""
    planner, used = RoutePlanner("a", ServiceOptions()), NodeAddress("b", "eth0")
    configured = bgp(peer(), ad())
    assert paths(planner.plan(cluster_view(), configured))
    routes = planner.plan(replace(cluster_view(), node_addresses={IPv4Address(WEB4): used}), configured)
    assert not paths(routes)
    assert objection(routes) == UsedByNode(IPv4Address(WEB4), used)


def test_a_service_whose_plan_meets_a_bug_keeps_its_routes_until_that_is_gone(monkeypatch) -> None:
    planner = RoutePlanner("a", ServiceOptions())
    before = paths(planner.plan(cluster_view(), bgp(peer(), ad())))
    changed = cluster_view(), bgp(peer(), ad(aggregationLength=24))
    monkeypatch.setattr("speaker.controlplane.bgp.routes.RouteBuilder.decide", raise_bug)
    assert paths(planner.plan(*changed)) == before
    monkeypatch.undo()
    assert "10.20.30.0/24" in paths(planner.plan(*changed)).keys() - before.keys()


def substitutes(other: Node, its_peer: BgpPeerObject, its_ad: BgpAdvertisementObject, **rules) -> Substitutes:
    return Substitutes.read([other], BgpObjects((its_peer,), (its_ad,)), ServiceOptions(**rules))


def test_a_node_that_cannot_serve_withdraws_a_route_that_another_rack_announces() -> None:
    rack = {"nodeSelectors": on_node("b")}
    other = substitutes(node("b", excluded=True), peer(**rack), ad(**rack), ignore_exclude_lb=True)
    routes = RoutePlanner("a", ServiceOptions()).plan(cluster_view(), bgp(peer(), ad()), other)
    assert (paths(routes), objection(routes)) == ({}, NotRouted.CANNOT_SERVE)


@pytest.mark.parametrize(
    ("other", "is_local"),
    [
        pytest.param((node("b"), peer(), ad(nodeSelectors=on_node("a"))), False, id="other node"),
        pytest.param((node("b"), peer(), ad(ipAddressPools=["x"])), False, id="other pool"),
        pytest.param((node("b"), peer(), ad(serviceSelectors=GOLD)), False, id="other Service"),
        pytest.param((node("b"), peer(), ad(peers=["x"])), False, id="other peer"),
        pytest.param((node("b"), peer(peerAddress="fd00::1"), ad()), False, id="other family"),
        pytest.param((node("b"), peer(nodeSelectors=on_node("a")), ad()), False, id="no peer"),
        pytest.param((node("b", drain="*"), peer(), ad()), False, id="drained"),
        pytest.param((node("b", excluded=True), peer(), ad()), False, id="excluded"),
        pytest.param((node("b", unavailable=True), peer(), ad()), False, id="no network"),
        pytest.param((node("b"), peer(), ad()), True, id="no endpoint"),
    ],
)
def test_a_node_that_cannot_serve_keeps_the_last_route(other, is_local):
    """`other`: the only other node, with its BGPPeer and BGPAdvertisement.  The only pod is on node a."""
    snapshot = cluster_view(service("web", WEB4, local=is_local), slices=[slice_of("web", endpoint("a"))])
    assert paths(RoutePlanner("a", ServiceOptions()).plan(snapshot, bgp(peer(), ad()), substitutes(*other)))


def test_without_bgp_a_change_of_the_node_plans_no_route_again() -> None:
    planner, pools = RoutePlanner("a", ServiceOptions()), configuration()
    before = view([service("web", WEB4)], [], [node("a")], pools)
    routes = planner.plan(before, bgp())
    after = replace(before, nodes={"a": node("a", rack="2")})
    assert planner.plan(after, bgp()) is routes  # `plan` returns its last result if it has nothing to do
    assert paths(planner.plan(cluster_view(), bgp(peer(), ad()))), (
        "the first peer and advertisement take effect"
    )


def test_a_route_has_the_length_preference_and_communities_of_its_advertisement() -> None:
    alias = CommunityObject.decode(encode_object("c", {"communities": [{"name": "far", "value": "64500:7"}]}))
    advertisement = ad(aggregationLength=26, localPref=300, communities=["far", "1:2", "large:1:2:3"])
    routes = plan_routes(
        bgp(peer(), advertisement, communities=[alias]), cluster_view(service("web", "10.20.30.70"))
    )
    assert paths(routes) == {"10.20.30.64/26": Path((ONE_TWO, 64500 << 16 | 7), ((1, 2, 3),), 300)}


def test_as_path_prepend_is_for_external_peers() -> None:
    """An internal peer would take its own AS number in the path for a loop, and drop the route."""
    inside = peer("inside", peerASN=64500)
    routes = plan_routes(bgp(peer(), inside, ad(asPathPrepend=3)), cluster_view())
    assert paths(routes) == {f"{WEB4}/32": Path(prepend=3)}
    assert paths(routes, "inside") == {f"{WEB4}/32": Path()}


@pytest.mark.parametrize(
    ("shop", "web", "wanted"),
    [
        pytest.param({"asPathPrepend": 3}, {"asPathPrepend": 1}, Path(prepend=1), id="the shorter path"),
        pytest.param({"localPref": 300}, {}, Path(local_pref=300), id="the higher preference"),
        pytest.param({}, {"localPref": 7}, Path(local_pref=100), id="the default preference is 100"),
    ],
)
def test_services_that_share_a_prefix_get_the_best_of_their_paths(shop, web, wanted):
    specs = {"shop": shop, "web": web}
    ads = [ad(name, serviceSelectors=with_labels(app=name), **spec) for name, spec in specs.items()]
    services = [service(name, WEB4, labels={"app": name}) for name in specs]
    snapshot = cluster_view(*services, slices=[slice_of(name, endpoint("a")) for name in specs])
    assert paths(plan_routes(bgp(peer(), *ads), snapshot)) == {f"{WEB4}/32": wanted}


def test_a_shared_prefix_gets_only_as_many_communities_as_fit_into_a_message() -> None:
    names, per_ad = "abcde", 60  # a route can have 255, so those of the fifth Service are left out
    ads = [
        ad(name, serviceSelectors=with_labels(app=name), communities=[f"{n}:{m}" for m in range(per_ad)])
        for n, name in enumerate(names)
    ]
    services = [service(name, WEB4, labels={"app": name}) for name in names]
    snapshot = cluster_view(*services, slices=[slice_of(name, endpoint("a")) for name in names])
    assert len(paths(plan_routes(bgp(peer(), *ads), snapshot))[f"{WEB4}/32"].communities) == 4 * per_ad


def test_a_peer_gets_only_its_own_family_unless_it_is_dual_stack() -> None:
    dual = cluster_view(service("web", WEB4, WEB6))
    assert set(paths(plan_routes(bgp(peer(), ad()), dual))) == {f"{WEB4}/32"}
    assert set(paths(plan_routes(bgp(peer(peerAddress="2001:db8::1"), ad()), dual))) == {f"{WEB6}/128"}
    both = bgp(peer(dualStackAddressFamily=True), ad(aggregationLengthV6=64))
    assert set(paths(plan_routes(both, dual))) == {f"{WEB4}/32", "fc00:f853:ccd:e799::/64"}


def test_several_advertisements_of_one_prefix_are_one_route() -> None:
    routes = plan_routes(
        bgp(peer(), ad("x", communities=["1:2"]), ad("y", communities=["1:1"])), cluster_view()
    )
    assert paths(routes) == {f"{WEB4}/32": Path((ONE_ONE, ONE_TWO))}


def test_two_lengths_are_two_routes() -> None:
    routes = plan_routes(
        bgp(peer(), ad("x", localPref=2), ad("y", aggregationLength=24, aggregationLengthV6=64)),
        cluster_view(),
    )
    assert paths(routes) == {f"{WEB4}/32": Path(local_pref=2), "10.20.30.0/24": Path()}


# -- peers (MetalLB's TestPeersForService, TestNodeSelectors, TestBGPAdsForService)


def test_an_advertisement_names_its_peers() -> None:
    routes = plan_routes(bgp(peer("x"), peer("y"), ad(peers=["y", "nobody"])), cluster_view())
    assert (paths(routes, "x"), set(paths(routes, "y"))) == ({}, {f"{WEB4}/32"})
    assert routes.decisions["default/web"].peers == ("y",)


def test_a_peer_that_waits_has_no_session_and_the_others_do() -> None:
    configured = bgp(peer("x", passwordSecret={"name": "later"}), peer("y"), ad())
    assert set(plan_routes(configured, cluster_view()).by_peer) == {"y"}
    (fault,) = configured.waiting
    assert (fault.kind, fault.name) == ("BGPPeer", "x")
    assert fault.text.endswith("there is no Secret 'later'")


def test_a_missing_bfd_profile_stops_no_session() -> None:
    configured = bgp(peer("x", bfdProfile="later"), ad())
    (found,) = configured.peers_of(ME)
    assert found.bfd == BfdProfile(name="later"), "the router can refuse sessions without BFD"
    (fault,) = configured.waiting
    assert fault.text.startswith("peer x referencing non existing bfd profile later: ")


def test_an_advertisement_waits_for_its_communities_alone() -> None:
    late = ad("x", communities=["later"])
    assert objection(plan_routes(bgp(peer(), late), cluster_view())) is NotRouted.WAITING
    configured = bgp(peer(), late, ad("y", communities=["1:2"]))
    assert paths(plan_routes(configured, cluster_view())) == {f"{WEB4}/32": Path((ONE_TWO,))}
    (fault,) = configured.waiting
    assert (fault.kind, fault.name) == ("BGPAdvertisement", "x")
    assert fault.text.endswith("x: there is no community 'later'")


@pytest.mark.parametrize(
    ("things", "pods", "root_cause", "is_local"),
    [
        pytest.param([ad()], "a", NotRouted.NO_PEER, True, id="no peer"),
        pytest.param([peer()], "a", NotRouted.NOT_SELECTED, True, id="no advertisement"),
        pytest.param([peer(), ad(peers=["x"])], "a", NotRouted.OTHER_PEERS, True, id="for another peer"),
        pytest.param([peer(peerAddress="fd00::1"), ad()], "a", NotRouted.OTHER_FAMILY, True, id="IPv6 peer"),
        pytest.param([peer()], "", NotRouted.NO_ENDPOINT, False, id="missing pods come first"),
        pytest.param([peer()], "b", None, False, id="only the node of the pod knows"),
        pytest.param([], "a", None, False, id="the cluster does not use BGP"),
    ],
)
def test_a_local_service_without_a_route_has_its_root_cause(things, pods, root_cause, is_local):
    """`is_local`: this node has the pod and uses BGP.  `find_unrouted` groups the Services by root cause."""
    snapshot = cluster_view(service("web", WEB4, local=True), slices=[slice_of("web", *map(endpoint, pods))])
    decision = plan_routes(bgp(*things), snapshot).decisions["default/web"]
    assert (decision.peers, decision.root_cause, decision.is_local) == ((), root_cause, is_local)
    assert [each.services for each in find_unrouted([decision], "a")] == [("default/web",)] * bool(root_cause)


def test_a_missing_peer_is_the_root_cause_of_a_cluster_service_on_any_node_but_no_objection() -> None:
    snapshot = cluster_view(slices=[slice_of("web", endpoint("b"))])
    decision = plan_routes(bgp(ad()), snapshot).decisions["default/web"]
    assert (decision.root_cause, decision.objection) == (NotRouted.NO_PEER, None)


# -- why not (MetalLB's TestBGPSpeakerEPSlices, TestShouldAnnounceExcludeLB, TestCheckBGPAdvConflicts, ...)


@pytest.mark.parametrize(
    ("asked", "wanted"),
    [
        (service("web", WEB4, type="ClusterIP"), NotAnnounceable.NOT_LOAD_BALANCER),
        (service("web"), NotAnnounceable.NO_ADDRESS),
        (service("web", "somewhere"), NotAnnounceable.INVALID_ADDRESS),
        (service("web", "203.0.113.1"), NotAnnounceable.NOT_IN_POOL),
    ],
)
def test_a_service_that_cannot_be_announced_has_its_reason(asked: Service, wanted: NotAnnounceable) -> None:
    routes = plan_routes(bgp(peer(), ad()), cluster_view(asked))
    assert (objection(routes), paths(routes)) == (wanted, {})


def test_services_of_another_class_have_no_decision() -> None:
    snapshot = cluster_view(service("web", WEB4, lb_class="theirs"))
    assert plan_routes(bgp(peer(), ad()), snapshot).decisions == {}
    assert set(paths(plan_routes(bgp(peer(), ad()), snapshot, lb_class="theirs"))) == {f"{WEB4}/32"}


@pytest.mark.parametrize(
    ("ads", "wanted"),
    [
        ([], NotRouted.NOT_SELECTED),  # no advertisement selects this node and the pool
        ([ad(nodeSelectors=on_node("b"))], NotRouted.NOT_SELECTED),
        ([ad(ipAddressPools=["another"])], NotRouted.NOT_SELECTED),
        ([ad(serviceSelectors=with_labels(app="db"))], NotRouted.NO_ADVERTISEMENT),  # none for the Service
        ([ad(serviceSelectors=with_labels(app="web"))], None),
        ([ad("x", localPref=1, serviceSelectors=with_labels(app="db")), ad("y", localPref=2)], None),
    ],
)
def test_a_route_needs_an_advertisement_for_its_node_pool_and_service(ads, wanted):
    routes = plan_routes(bgp(peer(), *ads), cluster_view(service("web", WEB4, labels={"app": "web"})))
    assert objection(routes) is wanted
    assert bool(paths(routes)) is (wanted is None)


@pytest.mark.parametrize(
    ("me", "rules", "wanted"),
    [
        (node("a", unavailable=True), {}, NotRouted.NETWORK_UNAVAILABLE),
        (node("a", excluded=True), {}, NotRouted.EXCLUDED),
        (node("a", excluded=True), {"ignore_exclude_lb": True}, None),
        (node("a"), {}, None),
    ],
)
def test_an_unavailable_or_excluded_node_announces_nothing(me, rules, wanted):
    routes = plan_routes(bgp(peer(), ad(), on=me), cluster_view(nodes=[me]), **rules)
    assert objection(routes) is wanted
    assert bool(paths(routes)) is (wanted is None)


@pytest.mark.parametrize(
    ("local", "endpoints", "wanted"),
    [
        (False, [], NotRouted.NO_ENDPOINT),
        (False, [endpoint("b")], None),
        (False, [endpoint("b", ready=False)], NotRouted.NO_ENDPOINT),
        (False, [endpoint("b", ready=False, serving=True)], None),
        (False, [endpoint("b", ready=None, serving=False)], None),  # unknown counts as ready
        (False, [endpoint("b", ready=False), endpoint("b")], None),
        (True, [endpoint("a")], None),
        (True, [endpoint("b")], NotRouted.NO_LOCAL_ENDPOINT),
        (True, [endpoint("a", ready=False), endpoint("b")], NotRouted.NO_LOCAL_ENDPOINT),
        (True, [endpoint("a", ready=False, serving=True)], None),
        (True, [endpoint("")], None),  # no endpoint names a node, so each node counts
        (True, [endpoint(""), endpoint("b")], NotRouted.NO_LOCAL_ENDPOINT),
        (True, [endpoint("", ready=False)], NotRouted.NO_LOCAL_ENDPOINT),
    ],
)
def test_a_route_needs_a_usable_endpoint(local, endpoints, wanted):
    snapshot = cluster_view(service("web", WEB4, local=local), slices=[slice_of("web", *endpoints)])
    routes = plan_routes(bgp(peer(), ad()), snapshot)
    assert objection(routes) is wanted
    assert bool(paths(routes)) is (wanted is None)


def test_no_configuration_no_routes() -> None:
    assert objection(plan_routes(None, cluster_view())) is NotAnnounceable.NO_CONFIGURATION


def test_an_advertisement_that_adds_too_many_communities_is_overruled() -> None:
    ads = [ad(f"ad{n}", communities=[f"{n}:{m}" for m in range(60)]) for n in range(5)]
    routes = plan_routes(bgp(peer(), *ads), cluster_view())
    assert set(paths(routes)[f"{WEB4}/32"].communities) >= set(range(60))  # those of ad0: 0:0 to 0:59
    conflicts = routes.decisions["default/web"].advertisement_conflicts
    assert str(conflicts[-1]).startswith("ad4: spec.communities: too many")


@pytest.mark.parametrize(
    ("spec", "errors"),
    [
        ({"localPref": 500}, ("a-new: spec.localPref: invalid local preference 500: old has 0",)),
        ({"asPathPrepend": 2}, ("a-new: spec.asPathPrepend: invalid as path prepend 2: old has 0",)),
        ({"localPref": 500, "communities": ["undefined"]}, ()),  # it waits for the community
    ],
)
def test_a_new_advertisement_leaves_a_route_as_it_is(spec: dict[str, Any], errors: tuple[str, ...]) -> None:
    metadata = {"name": "old", "namespace": "lb", "creationTimestamp": "2020-01-01T00:00:00Z"}
    old = BgpAdvertisementObject.decode(
        msgspec.json.encode({"metadata": metadata, "spec": {"peers": ["tor"]}})
    )
    new = ad("a-new", serviceSelectors=with_labels(app="web"), **spec)  # no timestamp: the newest
    routes = plan_routes(
        bgp(peer(), peer("y"), old, new), cluster_view(service("web", WEB4, labels={"app": "web"}))
    )
    assert paths(routes) == {f"{WEB4}/32": Path()}
    assert tuple(map(str, routes.decisions["default/web"].advertisement_conflicts)) == errors
    assert bool(paths(routes, "y")) is bool(errors), "it applies to the peer that the old one does not name"


def test_a_local_service_in_an_aggregate_also_gets_host_routes_from_the_nodes_of_its_pods() -> None:
    wide = ad(aggregationLength=24, aggregationLengthV6=64)
    configured = bgp(peer(dualStackAddressFamily=True), wide)
    at = [slice_of("web", endpoint("a")), slice_of("shop", endpoint("a"))]
    snapshot = cluster_view(service("web", WEB4, WEB6, local=True), service("shop", "10.20.30.2"), slices=at)
    assert set(paths(plan_routes(configured, snapshot, "b"))) == {"10.20.30.0/24"}  # for `shop`, not `Local`
    hosts = {f"{WEB4}/32", f"{WEB6}/128"}
    assert set(paths(plan_routes(configured, snapshot))) == {
        "10.20.30.0/24",
        "fc00:f853:ccd:e799::/64",
        *hosts,
    }
    own = bgp(peer(), wide, ad("hosts", localPref=7))
    assert paths(plan_routes(own, snapshot))[f"{WEB4}/32"] == Path(local_pref=7)


# -- the configuration


def test_errors_for_another_node_do_not_affect_this_one() -> None:
    wrong = peer("theirs", myASN=0, nodeSelectors=on_node("b"))
    assert [each.name for each in bgp(peer(), wrong).peers] == ["tor"]
    with pytest.raises(ConfigError, match=r"theirs: spec\.myASN: missing local ASN"):
        bgp(peer(), wrong, on=node("b"))
    with pytest.raises(ConfigError, match="nodeSelectors"):  # nobody knows which nodes are meant
        bgp(peer(nodeSelectors=[*on_node("b"), {"matchExpressions": [{"key": "a", "operator": "?"}]}]))


def test_every_kind_is_checked_at_once() -> None:
    with pytest.raises(ConfigError) as caught:
        bgp(
            peer(holdTime="1s"),
            ad(aggregationLength=40),  # each of the four objects has one invalid value
            profiles=(BfdProfileObject.decode(encode_object("b", {"minimumTtl": 0})),),
            communities=(
                CommunityObject.decode(encode_object("c", {"communities": [{"name": "n", "value": "?"}]})),
            ),
        )
    assert [problem.partition(":")[0] for problem in caught.value.problems] == ["c", "b", "tor", "ad"]


def test_echo_mode_is_for_ipv4() -> None:
    """Echo mode with an advertised IPv6 pool is only a lesser fault: a new pool must not end the session."""
    echo = (BfdProfileObject.decode(encode_object("echo", {"echoMode": True})),)
    found = bgp(peer(bfdProfile="echo"), ad(), profiles=echo)
    assert [fault.text for fault in found.waiting] == [
        "tor: spec.bfdProfile: pool 'default' has IPv6 addresses, 'echo' echoMode"
    ]
    assert [each.name for each in found.peers_of(ME)] == ["tor"]
    assert not bgp(peer(bfdProfile="echo"), ad(peers=["other"]), profiles=echo).waiting
    only_ipv4 = configuration(pools=[pool_object("default", "10.20.30.0/24")]).pools.pools.values()
    objects = BgpObjects((peer(bfdProfile="echo"),), (ad(),), echo)
    assert not BgpConfiguration.read(objects, only_ipv4, ME)[0].waiting


# -- drain

DRAINED = Path((GRACEFUL_SHUTDOWN,), local_pref=0)


def drained_routes(
    me: Node,
    *ads: object,
    rules: ServiceOptions = ServiceOptions(),  # noqa: B008
) -> tuple[dict[str, Path], Obstacle | NotRouted | None]:
    configured = bgp(peer(), *(ads or (ad(),)), on=me)  # type: ignore[arg-type]
    slices = [EVERYWHERE, slice_of("shop", endpoint("b"))]
    services = [service("web", WEB4), service("shop", "10.20.30.2")]
    snapshot = view(services, slices, [me, node("b")], configuration())
    routes = RoutePlanner(me.name, rules).plan(snapshot, configured)
    return paths(routes), routes.decisions["default/web"].objection


def test_the_routes_of_drained_addresses_are_the_last_resort() -> None:
    assert drained_routes(node("a", drain=WEB4)) == ({f"{WEB4}/32": DRAINED, "10.20.30.2/32": Path()}, None)
    everything, _ = drained_routes(node("a", drain="*"), ad(localPref=200, communities=["1:2"]))
    assert set(everything.values()) == {Path((ONE_TWO, GRACEFUL_SHUTDOWN), local_pref=0)}


@pytest.mark.parametrize("address", [WEB4, "10.20.30.2"])
def test_an_aggregate_is_the_last_resort_if_any_of_its_services_is_drained(address: str) -> None:
    routes, _ = drained_routes(node("a", drain=address), ad(aggregationLength=24))
    assert routes == {"10.20.30.0/24": DRAINED}


def test_drained_routes_are_withdrawn_with_the_exclude_label() -> None:
    """A drain ends by setting that label, so it applies to drained VIPs even with `ignore_exclude_lb`."""
    lax = ServiceOptions(ignore_exclude_lb=True)
    assert drained_routes(node("a", drain="*", excluded=True)) == ({}, NotRouted.EXCLUDED)
    assert drained_routes(node("a", drain=WEB4, excluded=True), rules=lax) == (
        {"10.20.30.2/32": Path()},
        NotRouted.EXCLUDED,
    )
    assert drained_routes(node("a", excluded=True), rules=lax)[1] is None
