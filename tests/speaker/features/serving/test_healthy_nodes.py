"""Tests the failures that must move a VIP rarely or never, and what the tests send.  See `world.py`."""

from __future__ import annotations

from dataclasses import replace

import pytest

from speaker.features.serving.damping import PERIOD
from speaker.ipc.availability import Serving
from tests.speaker.features.serving.world import World
from tests.speaker.speaker_simulation import HICCUP_TIME

LOCAL = {"local": True}
FAULTS_OF_PODS = {
    # the Service; the loss at a pod, given its node and the VIP's owner; the number of moves
    "all pods are dead, or a policy admits no node": ({}, lambda *_: 1.0, 0),
    "all pods are lossy": ({}, lambda *_: 0.3, 0),
    "one pod is dead": ({}, lambda node, _: node == "n0", 0),
    "the only pod is dead": ({"pods": ["n0"]}, lambda *_: 1.0, 0),
    "local pods are overloaded": (LOCAL, lambda node, owner: 0.5 * (node == owner), 0),
    "the load or a SYN flood stops each local pod": (LOCAL, lambda node, owner: node == owner, 2),
    "only the owner's pod rejects nodes": (LOCAL, lambda node, _: node == "n0", 1),
}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fault", FAULTS_OF_PODS)
def test_a_fault_of_the_pods_moves_their_vip_to_no_node_twice_and_no_other(fault, seed):
    fields, loss, moves = FAULTS_OF_PODS[fault]
    world = World(seed=seed).add("web", **fields).add("other")
    world.pod_loss = lambda service, node: service == "web" and loss(node, world.path()[-1])
    world.run(25.0 + 50 * seed)
    assert (world.count_moves(), world.count_moves("other"), world.blamed_nodes) == (moves, 0, set())


@pytest.mark.parametrize("local", [False, True])
@pytest.mark.parametrize(("preferred", "is_pinned"), [(["n0"], False), (["n0", "n1"], False), ([], True)])
def test_a_node_that_the_user_has_chosen_is_not_tested_and_keeps_its_vip(preferred, is_pinned, local):
    world = World(preferred=preferred).add("web", local=local, pods=["n0", "n1"])
    world.add("mail", ips=["192.0.2.1"], tcp_ports=(25,), is_pinned_by_user=is_pinned)
    world.node_loss["n0"] = 1.0
    world.run(20.0)
    assert (world.syns, world.count_moves()) == ({}, 0)


def test_a_test_lets_such_a_node_keep_its_vip_after_a_crash_of_its_speaker():
    world = World(preferred=["n0"]).add("web")
    world.crash("n0")
    world.run(7.0)
    assert world.count_moves() == 0


@pytest.mark.parametrize("has_readiness_probe", [True, False])
@pytest.mark.parametrize("local", [True, False])
def test_a_rolling_update_moves_a_vip_only_if_its_new_pod_refuses_clients(local, has_readiness_probe):
    world = World().add("web", "other", local=local)
    for starting in world.nodes:
        world.pod_loss = lambda service, node, starting=starting: (service, node) == ("web", starting)
        world.run(1.0 if has_readiness_probe else 9.0)  # with a probe, only while kube-proxy lags
    assert (world.count_moves() > 0, world.count_moves("other")) == (local and not has_readiness_probe, 0)
    assert world.count_moves() or not world.samples["other"]


@pytest.mark.parametrize("seed", range(10))
def test_faults_that_are_as_short_as_a_hiccup_move_nothing(seed):
    world = World(seed=seed).add("web")
    for _ in range(5):
        world.node_loss["n0"] = 1.0
        world.run(HICCUP_TIME)
        world.node_loss.clear()
        world.run(1.3)
    assert world.count_moves() == 0


def test_a_hiccup_and_a_restart_of_kube_proxy_cause_no_verdict():
    world = World(without_persistence=["n0"]).add("web")
    world.unplug("n0")
    world.run(1.9)
    world.heal()
    world.set_fault("n0", Serving.UNCONFIRMED)
    world.run(10.0)
    assert (world.owners("192.0.2.1"), world.failing_nodes) == ({"n0"}, set())


@pytest.mark.parametrize("isolated", [("n0", "n1"), ("n0", "n2"), ("n0", "n1", "n2")])
def test_a_private_vlan_or_a_deaf_tester_moves_nothing(isolated):
    world = World().add("web")
    world.reaches = lambda *ends: not set(ends) <= set(isolated)
    world.outsiders["web"] = 5
    world.run(12.0)
    assert world.count_moves() == 0


def test_a_shared_vip_does_not_move_to_where_its_other_service_fails():
    world = World().add("web", **LOCAL).add("mail", ips=["192.0.2.1"], tcp_ports=(25,), **LOCAL)
    world.pod_loss = lambda service, node: (service == "web") == (node == "n0")
    world.run(15.0)
    assert world.count_moves() == 0


@pytest.mark.parametrize(
    ("size", "fields"),
    [
        (3, {"tcp_ports": ()}),
        (3, {"has_source_ranges": True}),
        (3, {"session_affinity": "ClientIP"}),
        (2, {}),
    ],
)
def test_what_can_give_no_evidence_gets_no_syns(size, fields):
    world = World(size).add("web", **fields)
    world.node_loss["n0"] = 1.0
    world.run(4.0)
    assert not world.syns


def test_nothing_is_tested_with_the_election_of_metallb():
    world = World().add("web")
    world.publish(metallb_election=True)
    world.node_loss = dict.fromkeys(world.nodes, 1.0)
    world.run(4.0)
    assert not world.syns


def test_healthy_services_get_no_syn():
    world = World().add("busy").add("idle", clients=0).add("local", local=True)
    world.run(10.0)
    assert not world.syns


def test_an_upgrade_costs_each_port_one_syn_from_each_tester():
    world = World().add("web", tcp_ports=(80, 443))
    world.stop("n0")
    world.run(5.0)
    world.start("n0")
    world.run(5.0)
    assert (world.syns, world.count_moves()) == ({"n0": 4}, 0)


def test_an_outsider_costs_only_its_own_port_a_few_syns_through_the_owner():
    world = World().add("web", pods=["n1"]).add("mail", ips=["192.0.2.1"], tcp_ports=(25,)).add("idle")
    world.outsiders["web"] = 5
    world.run(5.0)
    assert (world.syns, list(world.samples)) == ({"n0": 4}, ["web"])


def test_the_trial_of_a_dead_port_spares_the_service_that_shares_its_vip():
    world = World().add("web").add("mail", ips=["192.0.2.1"], tcp_ports=(25,))
    world.pod_loss = lambda service, _: service == "web"
    world.run(6.0)
    assert (sorted(world.syns), list(world.samples)) == (["n0", "n1", "n2"], ["web"])


def test_the_retests_of_a_failing_node_send_nothing_through_the_new_owner():
    world = World().add("web")
    world.node_loss["n0"] = 1.0
    world.run(10.0)
    world.syns.clear()
    world.run(11.0)
    world.node_loss.clear()
    world.run(11.0)
    assert (list(world.syns), world.failing_nodes) == (["n0"], set())


ZONES = {"n0": "a", "n1": "b", "n2": "b", "n3": "b"}


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize(
    ("pods", "fields"),
    [
        (["n0"], {}),
        (["n0", "n3"], {}),
        (["n0", "n0", "n0", "n3"], {}),
        (["n0", "n3"], {"prefers_same_node": True}),
        (["n0", "n3"], {"prefers_same_zone": True}),
    ],
)
def test_a_policy_that_denies_the_testers_own_address_moves_nothing(pods, fields, seed):
    world = World(size=4, seed=seed)
    for name, zone in ZONES.items():
        world.nodes[name] = replace(world.nodes[name], labels={"topology.kubernetes.io/zone": zone})
    world.add("web", pods=pods, **fields).denies_nodes.add("web")
    world.outsiders["web"] = 5
    world.run(15.0)
    assert (world.count_moves(), world.failing_nodes) == (0, set())


def test_the_node_with_all_pods_gets_no_syn_and_keeps_its_vip_even_if_it_forwards_nothing():
    world = World().add("web", pods=["n0"])
    world.node_loss["n0"] = 1.0
    world.run(8.0)
    assert (world.syns, world.count_moves()) == ({}, 0)


def test_a_tester_forgets_a_deleted_node():
    world = World().add("web")
    world.crash("n0")
    world.run(3.0)
    assert "n0" in repr(vars(world.planes["n1"].tester))
    world.power_off("n0")
    del world.nodes["n0"]
    world.publish()
    world.run(12.0)
    assert "n0" not in repr(vars(world.planes["n1"].tester))


@pytest.mark.extended
def test_a_flood_that_stops_each_owner_moves_the_vip_three_times_in_ten_minutes():
    world = World(size=6).add("web", local=True)
    world.pod_loss = lambda _, node: node == world.path()[-1]
    world.run(PERIOD)
    assert len(set(world.path())) == len(world.path()) == 4
    world.run(20.0)
    assert world.count_moves() > 3
