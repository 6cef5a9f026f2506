"""Tests the failures that must not move a VIP, or only once, and the cost of the tests.  See `world.py`."""

from __future__ import annotations

import pytest

from speaker.dataplane.peers import metadata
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
    "the load or a SYN flood stops each local pod": (LOCAL, lambda node, owner: node == owner, 1),
    "only the owner's pod rejects nodes": (LOCAL, lambda node, _: node == "n0", 1),
}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fault", FAULTS_OF_PODS)
def test_a_fault_of_the_pods_moves_their_vip_at_most_once_and_no_other(fault, seed):
    fields, loss, moves = FAULTS_OF_PODS[fault]
    world = World(seed=seed, preferred=["n0"]).add("web", **fields).add("other")
    world.pod_loss = lambda service, node: service == "web" and loss(node, world.path()[-1])
    world.run(25.0 + 50 * seed)
    assert (world.count_moves(), world.count_moves("other")) == (moves, 0)


@pytest.mark.parametrize("has_readiness_probe", [True, False])
@pytest.mark.parametrize("local", [True, False])
def test_a_rolling_update_moves_a_vip_only_if_its_new_pod_refuses_clients(local, has_readiness_probe):
    world = World().add("web", "other", local=local)
    for starting in world.nodes:
        world.pod_loss = lambda service, node, starting=starting: (service, node) == ("web", starting)
        world.run(1.0 if has_readiness_probe else 9.0)  # with a probe, only while kube-proxy lags
    assert (world.count_moves(), world.count_moves("other")) == (local and not has_readiness_probe, 0)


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
    world.run(3.0)
    assert not world.syns


def test_nothing_is_tested_beside_speakers_that_ignore_verdicts(monkeypatch):
    world = World()
    monkeypatch.setattr(metadata, "ABILITIES", metadata.ABILITIES & ~metadata.Ability.OBEYS_VERDICTS)
    world.set_fault("n2", Serving.YES)  # publishes its metadata
    world.without_api = {"n2"}  # so that it does not publish them again
    monkeypatch.undo()
    world.add("web").run(3.0)
    assert not world.syns


def test_nothing_is_tested_with_the_election_of_metallb():
    world = World().add("web")
    world.publish(metallb_election=True)
    world.syns.clear()
    world.run(3.0)
    assert not world.syns


@pytest.mark.parametrize(("size", "vips"), [(3, 1), (6, 20)])
def test_at_rest_a_node_gets_one_syn_a_second(size, vips):
    world = World(size).add(*map(str, range(vips)))
    world.syns.clear()
    world.run(10.0)
    assert world.syns == {"n0": 10}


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


def test_a_service_that_fails_everywhere_is_tested_ever_more_rarely():
    world = World().add("web")
    world.pod_loss = lambda *_: 1.0
    world.run(5.0)
    world.syns.clear()
    world.run(60.0)
    assert world.syns["n0"] == 4
    world.pod_loss, world.node_loss["n0"] = lambda *_: 0.0, 1.0
    world.run(20.0)
    assert world.count_moves() == 1
