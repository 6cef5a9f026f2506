"""Tests which nodes may announce a Service in layer 2, and in which order.

The first of the `candidates` that works announces it.  `excluded` has the reason for each other node, and
`objection` the reason if there is no candidate.  Many cases are from MetalLB's
speaker/layer2_controller_test.go, and have its test's name in their docstring.  `ad_object` builds an
L2Advertisement, by default for all pools and nodes; `decide` uses one if it gets none.  `endpoint(node)` is a
ready pod, by default without a node, and `local=True` sets externalTrafficPolicy Local.
`plan(view, node, options)` is the planner of the speaker on that node; `view` takes the Services,
EndpointSlices, Nodes and configuration.  By hash, 10.20.30.1 prefers iris2, and 10.20.30.2 iris1.  The
default pool has 10.20.30.0/24 and fc00:f853:ccd:e799::/64.  `drain` lists the VIPs that must leave a node, or
is "*".  A node is `excluded` by Kubernetes' label against load balancers.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

import pytest

from crier.election.candidates import (
    L2Objection,
    NodeExclusion,
    ServiceDecision,
    ServiceOptions,
    WithoutSpeaker,
)
from crier.election.node_order import sort_by_metallb_hash
from crier.election.reasons import NotAnnounceable
from crier.kube.model.endpoints import Endpoint
from crier.kube.model.node import ALL_ADDRESSES, DRAIN_ANNOTATION, Node
from crier.kube.model.service import Service
from speaker.controlplane.l2.plan import L2Plan, plan
from speaker.ipc.messages import Vip
from tests.speaker.controlplane.builders import (
    ad_object,
    configuration,
    endpoint,
    node,
    nodes,
    on_node,
    pool_object,
    service,
    slice_of,
    view,
    with_labels,
)

NAMES = ("iris1", "iris2")


def rows(names: tuple[str, ...], *table: tuple[Any, ...]) -> pytest.MarkDecorator:
    """Parametrize a test with a table.  The first column names the rows."""
    return pytest.mark.parametrize(names, [pytest.param(*row[1:], id=row[0]) for row in table])


def decide(
    services: Service | Iterable[Service],
    endpoints: Iterable[Endpoint] | Mapping[str, Iterable[Endpoint]],
    found: Iterable[Node],
    *ads: Any,
    me: str = "iris1",
    rules: ServiceOptions = ServiceOptions(),  # noqa: B008 - frozen
) -> L2Plan:
    """Return the plan of the speaker on `me`.  `found` are the nodes, and `ads` the L2Advertisements."""
    many = [services] if isinstance(services, Service) else list(services)
    if not isinstance(endpoints, Mapping):
        endpoints = dict.fromkeys((each.name for each in many), tuple(endpoints))
    slices = [slice_of(name, *some) for name, some in endpoints.items()]
    return plan(view(many, slices, found, configuration(*(ads or (ad_object(),)))), me, rules)


def decision(*args: Any, **options: Any) -> ServiceDecision:
    (only,) = decide(*args, **options).decisions.values()
    return only


def metallb_reason(found: ServiceDecision, me: str, alive: Iterable[str]) -> str:
    """Return the result of MetalLB's ShouldAnnounce on node `me`: "" if it announces, or why it does not."""
    objection = found.why_not_candidate(me)
    if objection is NodeExclusion.NOT_SELECTED:
        return objection.reason
    first = next((name for name in found.candidates if name in set(alive)), None)
    if first == me:
        return ""
    return objection.reason if objection is not None else "notOwner"


# -------------------------------------------------------------------------------- the order itself


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("10.20.30.1", "iris2 iris1"),
        ("10.20.30.2", "iris1 iris2"),
        ("192.168.1.240", "iris1 iris2"),
        ("1.2.3.4", "iris2 iris1"),
        ("2001:db8::1", "iris2 iris1"),
        ("10.20.30.1", "node-b node-c node-a"),
        ("10.20.30.2", "node-c node-a node-b"),
        ("192.168.1.240", "node-a node-c node-b"),
        ("fc00:f853:ccd:e799::", "node-b node-c node-a"),
        ("2001:db8::1", "node-b node-a node-c"),
    ],
)
def test_the_order_is_metallbs(address: str, expected: str) -> None:
    """The expected order was calculated with MetalLB's own code."""
    order = expected.split()
    assert sort_by_metallb_hash(ipaddress.ip_address(address), sorted(order)) == tuple(order)


@pytest.mark.parametrize("text", ["FC00:F853:0CCD:E799:0:0:0:0", "fc00:f853:ccd:e799::0"])
def test_an_address_is_hashed_in_its_canonical_text(text: str) -> None:
    elected = decision(service("web", text), [endpoint()], nodes("node-a", "node-b", "node-c"))
    assert elected.candidates == ("node-b", "node-c", "node-a")
    assert elected.addresses == ("fc00:f853:ccd:e799::",)


def test_a_mapped_address_is_the_ipv4_address() -> None:
    assert decision(service("web", "::ffff:10.20.30.1"), [endpoint()], nodes(*NAMES)).candidates == (
        "iris2",
        "iris1",
    )


# ------------------------------------------------------------------------------ TestUsableNodesEPSlices

# (ready, serving) of an endpoint, and whether it is usable: either suffices, and `ready=None` means ready
CONDITIONS = [
    (True, True, True),
    (True, False, True),
    (True, None, True),
    (False, True, True),
    (False, False, False),
    (False, None, False),
    (None, None, True),
    (None, True, True),
    (None, False, True),
]


@pytest.mark.parametrize(("ready", "serving", "usable"), CONDITIONS)
def test_the_policy_local_needs_a_usable_endpoint_on_the_node(ready, serving, usable) -> None:
    """TestUsableNodesEPSlices: with externalTrafficPolicy Local, a node needs a usable endpoint."""
    other = endpoint("iris2")
    mine = endpoint("iris1", ready=ready, serving=serving)
    elected = decision(service("web", "10.20.30.1", local=True), [mine, other], nodes(*NAMES))
    assert set(elected.candidates) == ({"iris1", "iris2"} if usable else {"iris2"})
    if not usable:
        assert elected.excluded["iris1"] is NodeExclusion.NO_LOCAL_ENDPOINT


@pytest.mark.parametrize(("ready", "serving", "usable"), CONDITIONS)
def test_one_servable_endpoint_is_enough_for_cluster(ready, serving, usable) -> None:
    elected = decision(
        service("web", "10.20.30.1"), [endpoint("iris1", ready=ready, serving=serving)], nodes(*NAMES)
    )
    assert bool(elected.candidates) is usable
    assert elected.objection is (None if usable else L2Objection.NO_ENDPOINT)


def test_one_ready_endpoint_on_a_node_is_enough() -> None:
    some = [endpoint("iris1", ready=False), endpoint("iris1")]
    assert decision(service("web", "10.20.30.1", local=True), some, nodes(*NAMES)).candidates == ("iris1",)


def test_endpoints_of_several_slices_count_together() -> None:
    slices = [
        slice_of("web", endpoint("iris1", ready=False), number=1),
        slice_of("web", endpoint("iris2"), number=2),
    ]
    world = view(
        [service("web", "10.20.30.1", local=True)], slices, nodes(*NAMES), configuration(ad_object())
    )
    assert plan(world, "iris1", ServiceOptions()).decisions["default/web"].candidates == ("iris2",)


# ----------------------------------------------------------------------------- TestShouldAnnounceEPSlices


@rows(
    # where there are endpoints (and whether they are ready), policy Local?, who announces 10.20.30.1 and .2
    ("pods", "local", "owner_of_1", "owner_of_2"),
    ("one, ready, here, Local", [("iris1", True)], True, "iris1", "iris1"),
    ("one, ready, there, Local", [("iris2", True)], True, "iris2", "iris2"),
    ("one, not ready, here, Local", [("iris1", False)], True, None, None),
    ("one, not ready, there, Local", [("iris2", False)], True, None, None),
    ("both ready, Local", [("iris1", True), ("iris2", True)], True, "iris2", "iris1"),
    ("here only ready, Local", [("iris1", True), ("iris2", False)], True, "iris1", "iris1"),
    ("there only ready, Local", [("iris1", False), ("iris2", True)], True, "iris2", "iris2"),
    ("none ready, Local", [("iris1", False), ("iris2", False)], True, None, None),
    ("one, ready, here, Cluster", [("iris1", True)], False, "iris2", "iris1"),
    ("one, ready, there, Cluster", [("iris2", True)], False, "iris2", "iris1"),
    ("both ready, Cluster", [("iris1", True), ("iris2", True)], False, "iris2", "iris1"),
    ("none ready, Cluster", [("iris1", False), ("iris2", False)], False, None, None),
    ("none at all", [], False, None, None),
)
def test_the_endpoints_decide_the_owner_as_in_metallb(
    pods: list[tuple[str, bool]], local: bool, owner_of_1: str | None, owner_of_2: str | None
) -> None:
    """TestShouldAnnounceEPSlices: each node has the same reason as in MetalLB."""
    some = [endpoint(name, ready=ready) for name, ready in pods]
    for address, winner in (("10.20.30.1", owner_of_1), ("10.20.30.2", owner_of_2)):
        for me in NAMES:
            elected = decision(service("web", address, local=local), some, nodes(*NAMES), me=me)
            assert metallb_reason(elected, me, NAMES) == ("" if me == winner else "notOwner")


# --------------------------------------------------------------------------- TestShouldAnnounceFromNodes

BOTH = nodes(*NAMES)
ONE_EXCLUDED = [node("iris1"), node("iris2", excluded=True)]
ONE_UNAVAILABLE = [node("iris1"), node("iris2", unavailable=True)]
NO_AD = "noMatchingAdvertisement"


@rows(
    # the nodes of each advertisement, Local endpoints (none: Cluster), nodes, is the exclude label ignored?,
    # MetalLB's reasons on iris1 and iris2
    ("selected", "local", "all_nodes", "ignores_label", "on_iris1", "on_iris2"),
    ("all nodes", [], [], BOTH, False, "notOwner", ""),
    ("iris1 selected", [["iris1"]], [], BOTH, False, "", NO_AD),
    ("iris2 selected", [["iris2"]], [], BOTH, False, NO_AD, ""),
    ("both selected", [NAMES], [], BOTH, False, "notOwner", ""),
    ("nobody selected", [["iris3"]], [], BOTH, False, NO_AD, NO_AD),
    ("two advertisements, one node each", [["iris1"], ["iris2"]], [], BOTH, False, "notOwner", ""),
    ("iris1 selected, endpoint on iris2, Local", [["iris1"]], ["iris2"], BOTH, False, "notOwner", NO_AD),
    ("iris1 selected, endpoint on iris1, Local", [["iris1"]], ["iris1"], BOTH, False, "", NO_AD),
    ("iris2 has the exclude label", [], [], ONE_EXCLUDED, False, "", "notOwner"),
    ("the exclude label is ignored", [], [], ONE_EXCLUDED, True, "notOwner", ""),
    ("iris2 excluded, Local endpoint there", [], ["iris2"], ONE_EXCLUDED, False, "notOwner", "notOwner"),
    ("iris2's network is unavailable", [], [], ONE_UNAVAILABLE, False, "", "notOwner"),
)
def test_node_selectors_and_labels_decide_the_owner_as_in_metallb(
    selected: list[list[str]],
    local: list[str],
    all_nodes: list[Node],
    ignores_label: bool,
    on_iris1: str,
    on_iris2: str,
) -> None:
    """TestShouldAnnounceFromNodes, for 10.20.30.1.  If all nodes are usable, iris2 owns this VIP."""
    ads = [ad_object(f"ad{n}", nodeSelectors=on_node(*names)) for n, names in enumerate(selected)]
    some, rules = [endpoint(name) for name in local or NAMES], ServiceOptions(ignore_exclude_lb=ignores_label)
    for me, expected in zip(NAMES, (on_iris1, on_iris2), strict=True):
        web = service("web", "10.20.30.1", local=bool(local))
        assert metallb_reason(decision(web, some, all_nodes, *ads, me=me, rules=rules), me, NAMES) == expected


# ------------------------------------------------------------------------------------- TestClusterPolicy


def test_services_that_share_an_address_have_one_owner() -> None:
    """TestClusterPolicy."""
    pools = [pool_object("default", "10.20.30.0/24")]
    winners: set[str] = set()
    for last in range(1, 256):
        address = f"10.20.30.{last}"
        pair = [service("one", address), service("two", address)]
        slices = [slice_of("one", endpoint("iris1")), slice_of("two", endpoint("iris2"))]
        world = view(pair, slices, nodes(*NAMES), configuration(ad_object(), pools=pools))
        owners = {
            it.candidates[0] for me in NAMES for it in plan(world, me, ServiceOptions()).decisions.values()
        }
        assert len(owners) == 1
        winners |= owners
        (vip,) = plan(world, "iris1", ServiceOptions()).vips
        assert vip.services == ("default/one", "default/two")
    assert winners == set(NAMES)


# ---------------------------------------------------------------------------------- TestL2ServiceSelectors

WEB, DB = with_labels(app="web"), with_labels(app="db")
NOT_WEB = [{"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["web"]}]}]


@rows(
    ("selectors", "labels", "announced"),
    ("no selector takes every service", [[]], {}, True),
    ("the labels match", [WEB], {"app": "web"}, True),
    ("the labels do not match", [WEB], {"app": "db"}, False),
    ("no labels at all", [WEB], {}, False),
    ("any of several selectors is enough", [WEB + DB], {"app": "db"}, True),
    ("all of one selector must match", [with_labels(app="web", tier="front")], {"app": "web"}, False),
    ("an expression", [NOT_WEB], {"app": "db"}, True),
    ("one of two advertisements", [WEB, []], {"app": "db"}, True),
)
def test_an_advertisement_needs_a_matching_service_selector(
    selectors: list[Any], labels: dict[str, str], announced: bool
) -> None:
    """TestL2ServiceSelectors."""
    ads = [ad_object(f"ad{n}", serviceSelectors=some) for n, some in enumerate(selectors)]
    elected = decision(service("web", "10.20.30.1", labels=labels), [endpoint()], nodes(*NAMES), *ads)
    assert elected.objection is (None if announced else L2Objection.NO_ADVERTISEMENT)


def test_only_advertisements_for_the_pool_and_the_service_count() -> None:
    """TestL2AdsForService: the advertisement must select both the pool and the Service."""
    pools = [pool_object("a", "10.20.30.0/24", labels={"zone": "x"}), pool_object("b", "192.168.1.0/24")]
    ads = [
        ad_object("by-name", ipAddressPools=["a"], interfaces=["e1"]),
        ad_object("by-label", ipAddressPoolSelectors=with_labels(zone="x"), interfaces=["e2"]),
        ad_object("other-pool", ipAddressPools=["b"], interfaces=["e3"]),
        ad_object("other-service", serviceSelectors=with_labels(app="db"), interfaces=["e4"]),
        ad_object("no-such-pool", ipAddressPools=["c"], interfaces=["e5"]),
    ]
    world = view(
        [service("web", "10.20.30.1"), service("db", "192.168.1.1", labels={"app": "db"})],
        [slice_of("web", endpoint()), slice_of("db", endpoint())],
        nodes(*NAMES),
        configuration(*ads, pools=pools),
    )
    found = plan(world, "iris1", ServiceOptions()).decisions
    assert found["default/web"].interfaces == ("e1", "e2")
    assert found["default/db"].interfaces == ("e3", "e4")


def test_the_interfaces_differ_by_node_but_not_the_owner() -> None:
    """TestL2ElectionConsistentButAdsPerNode: all nodes find the same owner, but have different interfaces."""
    ads = [
        ad_object("a", nodeSelectors=on_node("iris1"), interfaces=["eth1"]),
        ad_object("b", nodeSelectors=on_node("iris2"), interfaces=["eth2"]),
    ]
    one, two = (
        decision(service("web", "10.20.30.1"), [endpoint()], nodes(*NAMES), *ads, me=me) for me in NAMES
    )
    assert one.candidates == two.candidates == ("iris2", "iris1")
    assert (one.interfaces, two.interfaces) == (("eth1",), ("eth2",))


def test_one_advertisement_must_select_both_service_and_node() -> None:
    """TestL2ServiceSelectorFiltersCandidateNodes and TestL2NoMatchingAdForServiceAndNode."""
    ads = [
        ad_object("web", nodeSelectors=on_node("iris1"), serviceSelectors=with_labels(app="web")),
        ad_object("db", nodeSelectors=on_node("iris2"), serviceSelectors=with_labels(app="db")),
    ]
    pair = [
        service("web", "10.20.30.1", labels={"app": "web"}),
        service("db", "10.20.30.2", labels={"app": "db"}),
    ]
    found = decide(pair, [endpoint()], nodes(*NAMES), *ads).decisions
    assert found["default/web"].candidates == ("iris1",)
    assert found["default/db"].candidates == ("iris2",)
    assert metallb_reason(found["default/db"], "iris1", NAMES) == NO_AD


ETH0 = ad_object("a", interfaces=["eth0"])


@rows(
    ("ads", "expected"),
    ("no list means everywhere", [ad_object()], None),
    ("a list", [ad_object(interfaces=["eth1", "eth0"])], ("eth0", "eth1")),
    ("the union", [ETH0, ad_object("b", interfaces=["eth1"])], ("eth0", "eth1")),
    ("none selects this node", [ad_object(nodeSelectors=on_node("iris2"), interfaces=["eth0"])], None),
    ("one without a list opens all", [ETH0, ad_object("b")], None),
    (
        "only of advertisements with this node",
        [ETH0, ad_object("b", nodeSelectors=on_node("iris2"))],
        ("eth0",),
    ),
)
def test_the_interfaces_are_the_union_of_the_advertisements(
    ads: list[Any], expected: tuple[str, ...] | None
) -> None:
    """TestIPAdvertisementFor, on iris1.  None is no restriction, also on a node that is no candidate."""
    assert decision(service("web", "10.20.30.1"), [endpoint()], nodes(*NAMES), *ads).interfaces == expected


# --------------------------------------------------------------------------------------------- beyond


OBJECTIONS = [
    (service("web", "10.20.30.1", type="NodePort"), NotAnnounceable.NOT_LOAD_BALANCER, "notLoadBalancer"),
    (service("web"), NotAnnounceable.NO_ADDRESS, "noIPAllocated"),
    (service("web", "10.20.30.1", ""), NotAnnounceable.INVALID_ADDRESS, "invalidIP"),
    (service("web", "here"), NotAnnounceable.INVALID_ADDRESS, "invalidIP"),
    (service("web", "10.20.31.1"), NotAnnounceable.NOT_IN_POOL, "ipNotAllowed"),
    (service("web", "10.20.30.1", "10.20.31.1"), NotAnnounceable.NOT_IN_POOL, "ipNotAllowed"),
]


@pytest.mark.parametrize(("refused", "objection", "word"), OBJECTIONS)
def test_every_objection_has_metallbs_reason(refused: Service, objection: L2Objection, word: str) -> None:
    result = decision(refused, [endpoint()], nodes(*NAMES))
    assert result.objection is objection
    assert result.candidates == ()
    assert objection.reason == word
    assert objection.text


def test_without_a_configuration_no_service_is_announced() -> None:
    world = view([service("web", "10.20.30.1")], [slice_of("web", endpoint())], nodes(*NAMES), None)
    assert (
        plan(world, "iris1", ServiceOptions()).decisions["default/web"].objection
        is NotAnnounceable.NO_CONFIGURATION
    )


@pytest.mark.parametrize(
    ("ours", "theirs", "served"),
    [
        ("", None, True),
        ("", "x", False),
        ("x", "x", True),
        ("x", None, False),
        ("x", "y", False),
        ("", "", True),
    ],
)
def test_the_load_balancer_class(ours: str, theirs: str | None, served: bool) -> None:
    """`ours` is the speaker's class, and `theirs` the Service's.  Both must be equal; None is empty."""
    found = decide(
        service("web", "10.20.30.1", lb_class=theirs),
        [endpoint()],
        nodes(*NAMES),
        rules=ServiceOptions(lb_class=ours),
    )
    assert bool(found.decisions) is served
    assert bool(found.vips) is served


def test_endpoints_without_a_node_restrict_no_node() -> None:
    """Cilium makes such endpoints for its Gateways."""
    web = service("web", "10.20.30.1", local=True)
    for endpoints, expected in (
        ([endpoint("")], {"iris1", "iris2"}),
        ([endpoint(""), endpoint("iris1")], {"iris1"}),  # a pod that names its node does restrict
        ([endpoint("", ready=False), endpoint("gone")], set()),  # there is no such node
    ):
        found = decide(web, endpoints, nodes(*NAMES))
        assert set(found.decisions[web.key].candidates) == expected
        assert {name for vip in found.vips for name in vip.candidates} == expected


def test_every_excluded_node_has_a_reason() -> None:
    others = node("e", drain="10.20.30.1"), replace(node("f"), without_speaker=True)
    elected = decision(
        service("web", "10.20.30.1", local=True),
        [endpoint("a"), endpoint("b", ready=False)],
        [*nodes("a", "b"), node("c", unavailable=True), node("d", excluded=True), *others],
        ad_object(nodeSelectors=on_node("a", "b", "c", "d", "f")),
    )
    assert elected.candidates == ("a",)
    assert elected.excluded == {
        "b": NodeExclusion.NO_LOCAL_ENDPOINT,
        "c": NodeExclusion.NETWORK_UNAVAILABLE,  # c to f also lack an endpoint, which comes last
        "d": NodeExclusion.EXCLUDED,
        "e": NodeExclusion.NOT_SELECTED,  # this comes before the drain
        "f": WithoutSpeaker(),  # the DaemonSet schedules no pod there
    }


def test_the_reason_of_a_drained_node_is_not_the_label_that_the_drain_has_set() -> None:
    elected = decision(
        service("web", "10.20.30.1"), [endpoint()], [node("a", excluded=True, drain="*")], ad_object()
    )
    assert elected.excluded == {"a": NodeExclusion.DRAINED}


def test_all_addresses_of_a_service_have_the_same_owner() -> None:
    found = decide(service("web", "10.20.30.2", "fc00:f853:ccd:e799::1"), [endpoint()], nodes(*NAMES))
    # A `Vip` has the address, its Services, and the candidates in order.
    assert found.vips == (
        Vip("10.20.30.2", ("default/web",), ("iris1", "iris2")),
        Vip("fc00:f853:ccd:e799::1", ("default/web",), ("iris1", "iris2")),
    )


def test_a_shared_address_has_a_vip_for_each_set_of_candidates_and_the_local_one_is_first() -> None:
    pair = [service("a", "10.20.30.1"), service("b", "10.20.30.1", local=True)]
    found = decide(pair, {"a": [endpoint("iris1")], "b": [endpoint("iris1")]}, nodes(*NAMES))
    assert found.vips == (
        Vip("10.20.30.1", ("default/b",), ("iris1",), only_pod_node="iris1"),
        Vip("10.20.30.1", ("default/a",), ("iris2", "iris1"), only_pod_node="iris1"),
    ), "the first entry counts, and only iris1 serves both Services"


# -------------------------------------------------------------------------- preferredNodeSelectors (0.17)


def prefer(*weights: tuple[int, dict[str, str]]) -> list[dict[str, Any]]:
    return [{"weight": weight, "preference": {"matchLabels": labels}} for weight, labels in weights]


ZONED = [
    node("edge-a", role="edge", zone="primary"),
    node("edge-b", role="edge", zone="secondary"),
    node("worker-a", role="worker", zone="primary"),
    node("worker-b", role="worker"),
]


def rank_zoned_nodes(*ads: Any) -> tuple[str, ...]:
    return decision(service("web", "10.20.30.1"), [endpoint()], ZONED, *ads).candidates


def test_preferred_nodes_come_first_and_the_hash_decides_among_equals() -> None:
    plain = rank_zoned_nodes()
    found = rank_zoned_nodes(ad_object(preferredNodeSelectors=prefer((100, {"role": "edge"}))))
    assert set(found[:2]) == {"edge-a", "edge-b"}
    assert found == tuple(sorted(plain, key=lambda name: (not name.startswith("edge"), plain.index(name))))


def test_weights_are_added_up() -> None:
    ad = ad_object(preferredNodeSelectors=prefer((60, {"zone": "primary"}), (50, {"role": "edge"})))
    found = rank_zoned_nodes(ad)
    assert found == ("edge-a", "worker-a", "edge-b", "worker-b")  # 110, 60, 50 and 0


def test_weights_of_several_advertisements_are_added_for_the_nodes_that_they_select() -> None:
    ads = [
        ad_object("a"),
        ad_object(
            "b",
            nodeSelectors=with_labels(role="worker"),
            preferredNodeSelectors=prefer((1, {"zone": "primary"}), (2, {})),  # {} matches every node
        ),
    ]
    found = rank_zoned_nodes(*ads)
    assert found[:2] == ("worker-a", "worker-b")  # 3 and 2
    assert set(found[2:]) == {"edge-a", "edge-b"}


def test_a_preference_of_an_advertisement_for_other_services_does_not_count() -> None:
    ads = [
        ad_object("a"),
        ad_object(
            "b",
            serviceSelectors=with_labels(app="db"),
            preferredNodeSelectors=prefer((100, {"role": "worker"})),
        ),
    ]
    plain = rank_zoned_nodes()
    assert rank_zoned_nodes(*ads) == plain


# ---------------------------------------------------------------------------------------------- drain


def plan_with_drained(*drains: str) -> L2Plan:
    """Return the plan for two Services, with these drain annotations on the nodes a, b and c."""
    found = [node(name, drain=drain) for name, drain in zip("abc", drains, strict=True)]
    services = [service("web", "10.20.30.1"), service("dual", "10.20.30.2", "fc00:f853:ccd:e799::1")]
    slices = [slice_of("web", endpoint("a")), slice_of("dual", endpoint("a"))]
    return plan(view(services, slices, found, configuration(ad_object())), "a", ServiceOptions())


def test_a_drained_node_is_not_a_candidate() -> None:
    l2_plan = plan_with_drained(ALL_ADDRESSES, "", "")
    for key in ("default/web", "default/dual"):
        assert set(l2_plan.decisions[key].candidates) == {"b", "c"}
        assert l2_plan.decisions[key].why_not_candidate("a") is NodeExclusion.DRAINED
    assert DRAIN_ANNOTATION in NodeExclusion.DRAINED.text
    assert NodeExclusion.DRAINED.reason == "notOwner"


def test_a_drained_address_moves_and_the_others_stay() -> None:
    before, after = plan_with_drained("", "", ""), plan_with_drained("10.20.30.1", "", "")
    assert after.decisions["default/dual"] == before.decisions["default/dual"]
    assert after.decisions["default/web"].candidates == tuple(
        name for name in before.decisions["default/web"].candidates if name != "a"
    )


def test_the_addresses_of_one_service_move_together() -> None:
    assert "a" not in plan_with_drained("fc00:f853:ccd:e799::1", "", "").decisions["default/dual"].candidates


def test_without_candidates_no_node_announces() -> None:
    assert (
        plan_with_drained("*", "*", "10.20.30.1").decisions["default/web"].objection
        is L2Objection.NO_CANDIDATE
    )
