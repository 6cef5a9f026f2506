"""Tests the planned routes, and MetalLB's reasons for Services that are not announced.

`peer` and `ad` build a BGPPeer (`tor`) and a BGPAdvertisement, and `bgp` the configuration of node a from
them.  `cluster_view()` has the nodes a and b, and the Service `web` with `WEB4` = 10.20.30.1 and a pod on
each node.  `plan_routes` plans for node a.  A `Path` holds the attributes of a route.  It begins with
(communities, large communities, local preference).  `Substitutes` are the other nodes that would announce a
Service; passing them says that this node's kube-proxy has failed.  `drain` names the VIPs that should leave a
node, or `*`.
"""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bgp_lite.prefix import Prefix, parse_prefix
from bgp_lite.wire.attributes import GRACEFUL_SHUTDOWN, Path
from crier.election.candidates import ServiceOptions
from crier.election.cluster_state import ClusterView
from crier.election.reasons import NotAnnounceable, Obstacle, UsedByNode
from crier.kube.model.bfdprofile import BfdProfile, BfdProfileObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.community import CommunityObject
from crier.kube.model.endpoints import Endpoint
from crier.kube.model.node import Node
from crier.kube.model.service import Service
from crier.policy.node_addresses import NodeAddress
from speaker.controlplane.bgp.config import BgpObjects
from speaker.controlplane.bgp.routes import NotRouted, RoutePlanner, Routes, diff_route_tables, prefix_of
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
    nodes,
    on_node,
    service,
    slice_of,
    view,
    with_changes,
    with_labels,
)
from tests.tools.strict import ConfigError

ONE_ONE, ONE_TWO = 1 << 16 | 1, 1 << 16 | 2
"""The communities 1:1 and 1:2."""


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


def substitutes(other: Node, its_peer: BgpPeerObject, its_ad: BgpAdvertisementObject) -> Substitutes:
    return Substitutes.read([other], BgpObjects((its_peer,), (its_ad,)), ServiceOptions())


def test_a_node_that_cannot_serve_withdraws_a_route_that_another_rack_announces() -> None:
    planner, configured, snapshot = (
        RoutePlanner("a", ServiceOptions()),
        bgp(peer(), ad()),
        cluster_view(),
    )
    other = substitutes(
        node("b"), peer("far", nodeSelectors=on_node("b")), ad("far", nodeSelectors=on_node("b"))
    )
    assert paths(planner.plan(snapshot, configured))
    routes = planner.plan(snapshot, configured, other)
    assert (paths(routes), objection(routes)) == ({}, NotRouted.CANNOT_SERVE)
    assert paths(planner.plan(snapshot, configured))


@pytest.mark.parametrize(
    ("other", "is_local"),
    [
        (substitutes(node("b"), peer(), ad(nodeSelectors=on_node("a"))), False),
        (substitutes(node("b"), peer(), ad(ipAddressPools=["another"])), False),
        (substitutes(node("b"), peer(nodeSelectors=on_node("a")), ad()), False),
        (substitutes(node("b", drain="*"), peer(), ad()), False),
        (substitutes(node("b"), peer(), ad()), True),
    ],
    ids=["not selected", "other pool", "no peer", "drained", "no endpoint"],
)
def test_a_node_that_cannot_serve_keeps_the_last_route(other: Substitutes, is_local: bool) -> None:
    snapshot = cluster_view(service("web", WEB4, local=is_local), slices=[slice_of("web", endpoint("a"))])
    assert paths(RoutePlanner("a", ServiceOptions()).plan(snapshot, bgp(peer(), ad()), other))


def test_without_bgp_a_change_of_the_node_plans_no_route_again() -> None:
    planner, pools = RoutePlanner("a", ServiceOptions()), configuration()
    before = view([service("web", WEB4)], [], [node("a")], pools)
    routes = planner.plan(before, bgp())
    after = replace(before, nodes={"a": node("a", rack="2")})
    assert planner.plan(after, bgp()) is routes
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


def test_a_shared_prefix_has_the_shorter_path() -> None:
    backup = ad("backup", serviceSelectors=with_labels(site="b"), asPathPrepend=3)
    plain = ad("plain", serviceSelectors=with_labels(site="a"))
    one = replace(service("web", WEB4), labels={"site": "b"})
    two = replace(service("shop", WEB4), labels={"site": "a"})
    both = [EVERYWHERE, slice_of("shop", endpoint("a"))]
    assert paths(plan_routes(bgp(peer(), backup, plain), cluster_view(one))) == {
        f"{WEB4}/32": Path(prepend=3)
    }
    assert paths(plan_routes(bgp(peer(), backup, plain), cluster_view(one, two, slices=both))) == {
        f"{WEB4}/32": Path()
    }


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


def test_an_aggregate_lives_as_long_as_one_of_its_services() -> None:
    configured = bgp(peer(), ad(aggregationLength=24))
    one, two = service("web", WEB4), service("shop", "10.20.30.2")
    shop = slice_of("shop", endpoint("b"))
    aggregate = {"10.20.30.0/24": Path()}
    assert paths(plan_routes(configured, cluster_view(one, two, slices=[EVERYWHERE, shop]))) == aggregate
    assert paths(plan_routes(configured, cluster_view(two, slices=[EVERYWHERE, shop]))) == aggregate
    assert paths(plan_routes(configured, cluster_view(one, two, slices=[]))) == {}


# -- peers (TestPeersForService, TestNodeSelectors, TestBGPAdsForService)


def test_an_advertisement_names_its_peers() -> None:
    routes = plan_routes(bgp(peer("x"), peer("y"), ad(peers=["y", "nobody"])), cluster_view())
    assert (paths(routes, "x"), set(paths(routes, "y"))) == ({}, {f"{WEB4}/32"})
    assert routes.decisions["default/web"].peers == ("y",)


def test_peers_of_other_nodes_get_no_routes() -> None:
    things = (peer("x", nodeSelectors=on_node("a")), peer("y", nodeSelectors=on_node("b")), ad())
    assert set(plan_routes(bgp(*things), cluster_view()).by_peer) == {"x"}
    assert set(plan_routes(bgp(*things, on=node("b")), cluster_view(), "b").by_peer) == {"y"}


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


def test_without_peers_there_are_no_routes() -> None:
    routes = plan_routes(bgp(ad()), cluster_view())
    assert (routes.by_peer, routes.decisions["default/web"].peers, objection(routes)) == ({}, (), None)


# -- why not (TestBGPSpeakerEPSlices, TestShouldAnnounceExcludeLB, TestCheckBGPAdvConflicts, ...)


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
        ([], NotRouted.NOT_SELECTED),
        ([ad(nodeSelectors=on_node("b"))], NotRouted.NOT_SELECTED),
        ([ad(ipAddressPools=["another"])], NotRouted.NOT_SELECTED),
        ([ad(serviceSelectors=with_labels(app="db"))], NotRouted.NO_ADVERTISEMENT),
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
        (False, [endpoint("b", ready=None)], None),
        (False, [endpoint("b", ready=False), endpoint("b")], None),
        (False, [Endpoint((), "a")], NotRouted.NO_ENDPOINT),  # it has no address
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
    assert set(paths(routes)[f"{WEB4}/32"].communities) >= set(range(60))
    assert (
        routes.decisions["default/web"]
        .advertisement_conflicts[-1]
        .startswith("ad4: spec.communities: too many")
    )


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
    new = ad("a-new", serviceSelectors=with_labels(app="web"), **spec)
    routes = plan_routes(
        bgp(peer(), peer("y"), old, new), cluster_view(service("web", WEB4, labels={"app": "web"}))
    )
    assert paths(routes) == {f"{WEB4}/32": Path()}
    assert routes.decisions["default/web"].advertisement_conflicts == errors
    assert bool(paths(routes, "y")) is bool(errors), "it applies to the peer that the old one does not name"


def test_only_nodes_with_an_endpoint_attract_a_local_service_in_an_aggregate() -> None:
    wide = ad(aggregationLength=24, aggregationLengthV6=64)
    configured = bgp(peer(dualStackAddressFamily=True), wide)
    at = [slice_of("web", endpoint("a")), slice_of("shop", endpoint("a"))]
    snapshot = cluster_view(service("web", WEB4, WEB6, local=True), service("shop", "10.20.30.2"), slices=at)
    assert set(paths(plan_routes(configured, snapshot, "b"))) == {"10.20.30.0/24"}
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


def test_every_kind_is_checked_at_once() -> None:
    with pytest.raises(ConfigError) as caught:
        bgp(
            peer(holdTime="1s"),
            ad(aggregationLength=40),
            profiles=(BfdProfileObject.decode(encode_object("b", {"minimumTtl": 0})),),
            communities=(
                CommunityObject.decode(encode_object("c", {"communities": [{"name": "n", "value": "?"}]})),
            ),
        )
    assert [problem.partition(":")[0] for problem in caught.value.problems] == ["c", "b", "tor", "ad"]


def test_echo_mode_is_for_ipv4() -> None:
    """A new IPv6 pool must not end the session."""
    echo = (BfdProfileObject.decode(encode_object("echo", {"echoMode": True})),)
    found = bgp(peer(bfdProfile="echo"), ad(), profiles=echo)
    assert [fault.text for fault in found.waiting] == [
        "tor: spec.bfdProfile: pool 'default' has IPv6 addresses, 'echo' echoMode"
    ]
    assert [each.name for each in found.peers_of(ME)] == ["tor"]
    assert not bgp(peer(bfdProfile="echo"), ad(peers=["other"]), profiles=echo).waiting


# -- properties


@given(
    numbers=st.lists(st.integers(1, 254), max_size=8),
    length=st.integers(24, 32),
    mixed=st.randoms(use_true_random=False),
)
def test_all_addresses_are_announced_in_any_order_of_the_view(numbers, length, mixed):
    services = [service(f"s{n}", f"10.20.30.{number}") for n, number in enumerate(numbers)]
    slices = [slice_of(f"s{n}", endpoint("b")) for n in range(len(numbers))]
    configured = bgp(peer(), ad(aggregationLength=length))
    routes = plan_routes(configured, cluster_view(service("none"), *services, slices=slices))
    expected = {prefix_of(each, length) for each in map(_address, numbers)}
    assert set(routes.by_peer["tor"]) == expected
    mixed.shuffle(services)
    again = plan_routes(
        configured, cluster_view(service("none"), *services, slices=slices, nodes=nodes("b", "a"))
    )
    assert again == routes


def _address(number: int) -> IPv4Address:
    return IPv4Address(f"10.20.30.{number}")


def test_a_prefix_is_the_network_around_the_address() -> None:
    assert prefix_of(_address(77), 25) == parse_prefix("10.20.30.0/25")


@given(
    steps=st.lists(
        st.tuples(
            st.sampled_from(["web", "db", "mail"]),
            st.sampled_from([(), ("10.20.30.1",), ("10.20.30.2",), ("10.20.30.200", WEB6), ("x",)]),
            st.booleans(),
            st.sampled_from(["a", "b", None]),
            st.sampled_from(["", "*", "10.20.30.1"]),
            st.sampled_from(["plain", "wide", "both"]),
        ),
        max_size=12,
    )
)
def test_the_incremental_planner_computes_the_same_routes(steps: list[Any]) -> None:
    configured = {
        "plain": bgp(peer(), peer("six", dualStackAddressFamily=True), ad(localPref=7)),
        "wide": bgp(peer(), ad(aggregationLength=24, communities=["1:1"])),
        "both": bgp(
            peer(), peer("y"), ad("x", communities=["1:2"]), ad("z", peers=["y"], aggregationLength=25)
        ),
    }
    pools = configuration()
    planner, incremental = RoutePlanner("a", ServiceOptions()), RoutePlanner("a", ServiceOptions())
    before: ClusterView | None = None
    tables = Routes()
    sent: dict[tuple[str, Prefix], Path] = {}
    services: dict[str, Service] = {}
    slices: dict[str, Any] = {}
    for name, ips, local, there, drain, which in steps:
        services[name] = service(name, *ips, local=local)
        slices[name] = slice_of(name, *([endpoint(there)] if there else []))
        if name == "mail" and local:
            del services[name]
        snapshot = view(services.values(), slices.values(), [node("a", drain=drain), node("b")], pools)
        routes = planner.plan(snapshot, configured[which])
        assert routes == RoutePlanner("a", ServiceOptions()).plan(snapshot, configured[which])
        assert planner.plan(snapshot, configured[which]) is routes
        before = with_changes(snapshot, before)
        tables, last = incremental.plan(before, configured[which]), tables
        assert tables == routes
        sent = {each: path for each, path in sent.items() if each[0] in tables.by_peer}
        for name, table in tables.by_peer.items():
            for prefix, path in diff_route_tables(last.by_peer.get(name, {}), table).items():
                if path is None:
                    del sent[name, prefix]
                else:
                    sent[name, prefix] = path
            assert table == {prefix: path for (peer, prefix), path in sent.items() if peer == name}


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


def test_an_aggregate_leaves_with_the_first_of_its_services() -> None:
    assert drained_routes(node("a", drain="10.20.30.2"), ad(aggregationLength=24)) == (
        {"10.20.30.0/24": DRAINED},
        None,
    )
    assert drained_routes(node("a", drain=WEB4), ad(aggregationLength=24)) == (
        {"10.20.30.0/24": DRAINED},
        None,
    )


def test_drained_routes_are_withdrawn_with_the_exclude_label() -> None:
    lax = ServiceOptions(ignore_exclude_lb=True)
    assert drained_routes(node("a", drain="*", excluded=True)) == ({}, NotRouted.EXCLUDED)
    assert drained_routes(node("a", drain=WEB4, excluded=True), rules=lax) == (
        {"10.20.30.2/32": Path()},
        NotRouted.EXCLUDED,
    )
    assert drained_routes(node("a", excluded=True), rules=lax)[1] is None
