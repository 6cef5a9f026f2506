"""Tests that a route planner which follows the cluster's changes has the routes of one that starts anew.

The planner runs on node a (`ME`).  `INPUTS` lists the possible values of everything that it reads.  `peer`
and `ad` build a BGPPeer (`tor`) and a BGPAdvertisement, and `bgp` a's configuration from them.  `web` and
`shop` may share an address or an aggregate.  `cluster_view()` has `web`, with pods on a and b.
`with_changes(view, previous)` adds to a view which Services have changed.  A plan has a table of prefix and
path `by_peer`, and `decisions` by Service: the `peers` that get its routes, or the `root_cause` if none can.
"""

from __future__ import annotations

import random
from dataclasses import replace
from ipaddress import ip_address
from unittest.mock import Mock

from crier.election.candidates import ServiceOptions
from crier.ops.dicts import CopyOnWriteDict
from crier.policy.node_addresses import NodeAddress
from speaker.controlplane.bgp.alternatives import Alternatives
from speaker.controlplane.bgp.announced_services import AnnouncedByBgp
from speaker.controlplane.bgp.config import BgpObjects
from speaker.controlplane.bgp.controller import BgpController, _find_conflict_faults
from speaker.controlplane.bgp.new_pods import NewPods
from speaker.controlplane.bgp.route_table import diff_route_tables
from speaker.controlplane.bgp.routes import RoutePlanner, Routes
from speaker.controlplane.bgp.substitutes import NO_SUBSTITUTES, Substitutes
from tests.speaker.controlplane.bgp.builders import ME, WEB4, WEB6, ad, bgp, cluster_view, peer
from tests.speaker.controlplane.builders import (
    configuration,
    endpoint,
    node,
    on_node,
    pool_object,
    service,
    slice_of,
    view,
    with_changes,
)

NAMES = ("web", "shop")
HERE, THERE = endpoint("a"), endpoint("b")
TERMINATING = endpoint("a", ready=False, serving=True, terminating=True)
NODE_B = Substitutes.read([node("b")], BgpObjects((peer(),), (ad(),)), ServiceOptions())
ADDRESSES = [(), (WEB4,), (WEB4,), ("10.20.30.2",), ("10.20.30.200", WEB6)]
GLOBAL_INPUTS = {
    "node": [ME, node("a", drain=WEB4), node("a", excluded=True), node("a", unavailable=True)],
    "pools": [configuration(), configuration(pools=[pool_object("default", "10.20.30.0/25")])],
    "node addresses": [{}, {ip_address(WEB4): NodeAddress("b", "eth0")}],
    "substitutes": [NO_SUBSTITUTES, NODE_B],  # if a's kube-proxy fails: who announces instead
    "bgp": [
        bgp(peer(), peer("six", dualStackAddressFamily=True), ad(localPref=7)),
        bgp(peer(), ad(aggregationLength=24, communities=["1:1"])),
        bgp(peer(), peer("y"), ad("x", communities=["1:2"]), ad("z", peers=["y"], aggregationLength=25)),
        bgp(peer(), ad(nodeSelectors=on_node("b"))),
        bgp(),
        None,
    ],
}
"""The inputs whose change may plan all routes anew.  The first value of each is the usual one."""
INPUTS = {
    **{name: [None, *(service(name, *ips, local=local) for ips in ADDRESSES for local in (False, True))]
       for name in NAMES},
    **{f"pods of {name}": [(HERE, THERE), (HERE,), (THERE,), (TERMINATING, THERE), ()] for name in NAMES},
    "is cordoned": [False, True],
    # Node b can take the traffic of a; in the second value, it would reset open connections.
    "alternatives": [Alternatives(staying=NODE_B), Alternatives(staying=NODE_B, resetting=NODE_B)],
    "with new pod": [set(), {"default/web"}],  # the Services whose pod a's kube-proxy does not know yet
}  # fmt: skip


def make_view(inputs):
    me = replace(inputs["node"], cordoned=inputs["is cordoned"])
    services = [inputs[name] for name in NAMES if inputs[name]]
    slices = [slice_of(name, *inputs[f"pods of {name}"]) for name in NAMES]
    snapshot = view(services, slices, [me], inputs["pools"])
    return replace(snapshot, node_addresses=inputs["node addresses"])


def plan(planner, snapshot, inputs):
    with_new_pod = inputs["with new pod"] & snapshot.services.keys()
    return planner.plan(
        snapshot, inputs["bgp"], inputs["substitutes"], lambda: inputs["alternatives"], with_new_pod
    )


def make_history(steps=1200):
    """Change one input at a time; yield its name and all inputs.  Global ones but `bgp` return to usual."""
    rng = random.Random(1)
    usual = {name: values[0] for name, values in GLOBAL_INPUTS.items()}
    inputs = usual | {name: values[0] for name, values in INPUTS.items()}
    for step in range(steps):
        name, values = rng.choice(list((INPUTS if step % 5 else GLOBAL_INPUTS).items()))
        is_restored = name in usual and name != "bgp" and inputs[name] != usual[name]
        inputs = inputs | {name: usual[name] if is_restored else rng.choice(values)}
        yield name, inputs


def test_each_plan_of_a_history_equals_a_plan_from_scratch():
    """So do the routes that the peers get from the differences, and the Services that count as announced."""
    planner, announced, snapshot, last = RoutePlanner("a", ServiceOptions()), AnnouncedByBgp(), None, Routes()
    for changed, inputs in make_history():
        snapshot = with_changes(make_view(inputs), snapshot)
        routes = plan(planner, snapshot, inputs)
        fresh = plan(RoutePlanner("a", ServiceOptions()), snapshot, inputs)
        assert routes == fresh, changed
        assert all(
            each.root_cause == fresh.decisions[key].root_cause for key, each in routes.decisions.items()
        )
        assert plan(planner, snapshot, inputs) is routes, "nothing has changed"
        if changed.startswith("pods") and routes == last:
            assert routes.decisions is last.decisions, "most changes of pods must cost no copy"
        for name, table in routes.by_peer.items():
            before = last.by_peer.get(name, {})
            received = {**before, **diff_route_tables(before, table)}  # None withdraws a prefix
            assert {prefix: path for prefix, path in received.items() if path is not None} == table
            # An unchanged table stays the same object, unless all routes were planned anew.
            assert changed in GLOBAL_INPUTS or (table is before) == (table == before)
        announced.update(routes, snapshot.services)
        assert announced.announced == {
            key: snapshot.services[key].ingress_ips for key, each in routes.decisions.items() if each.peers
        }
        last = routes


def test_the_statuses_and_conflicts_of_a_history_equal_those_of_each_plan():
    planner, snapshot = RoutePlanner("a", ServiceOptions()), None
    controller = BgpController.__new__(BgpController)  # only with what `_store_routes` uses
    controller.routes, controller._announced_to = Routes(), CopyOnWriteDict()
    controller._conflicting, controller._conflict_faults = {}, ()
    for _, inputs in make_history(400):
        snapshot = with_changes(make_view(inputs), snapshot)
        controller._store_routes(routes := plan(planner, snapshot, inputs))
        peers = {key: each.peers for key, each in routes.decisions.items() if each.peers}
        assert controller._announced_to == peers
        assert controller._conflict_faults == _find_conflict_faults(routes.decisions)


def test_a_local_service_loses_its_host_route_when_its_endpoints_name_no_node():
    planner, pools = RoutePlanner("a", ServiceOptions()), configuration()
    configured = bgp(peer(), ad(aggregationLength=24))
    for pod, count in ((HERE, 2), (endpoint(), 1)):  # the /24 and the /32, then only the /24
        snapshot = view([service("web", WEB4, local=True)], [slice_of("web", pod)], [ME], pools)
        assert len(planner.plan(snapshot, configured).by_peer["tor"]) == count


def test_a_new_advertisement_never_gets_the_cached_path_of_a_deleted_one():
    """A cache by `id` could mix them up, because Python gives new objects the `id` of freed ones."""
    planner, snapshot = RoutePlanner("a", ServiceOptions()), cluster_view()
    for preference in range(1, 50):
        (path,) = planner.plan(snapshot, bgp(peer(), ad(localPref=preference))).by_peer["tor"].values()
        assert path.local_pref == preference


def test_a_plan_visits_only_the_changed_services_and_decides_only_about_those_that_differ(monkeypatch):
    planner, new_pods, configured = (
        RoutePlanner("a", ServiceOptions()),
        NewPods("a", Mock()),  # reads the view, too, and must not visit unchanged Services either
        bgp(peer(), ad()),
    )
    snapshot = with_changes(cluster_view(), None)
    planner.plan(snapshot, configured, with_new_pod=new_pods.find_waiting(snapshot))
    monkeypatch.setattr("speaker.controlplane.bgp.service_routes.find_pool_or_obstacle", decide := Mock())
    services = Mock(wraps=snapshot.services)  # records each visit, as `decide` does each decision
    unchanged = replace(with_changes(snapshot, snapshot), services=services)
    planner.plan(unchanged, configured, with_new_pod=new_pods.find_waiting(unchanged))
    assert services.mock_calls == []
    planner.plan(replace(snapshot, changes=None), configured)  # unknown changes: visits all, none differs
    decide.assert_not_called()
