"""Tests that a VIP leaves a node that does not serve it.  `world.py` explains the simulation."""

from __future__ import annotations

from dataclasses import replace

import pytest

from speaker.features.serving.damping import PERIOD
from speaker.features.serving.tester import VERDICT_LIFETIME
from speaker.ipc.verdicts import FAILS_TESTS
from tests.speaker.controlplane import builders
from tests.speaker.features.serving.world import World

ALL = ("n0", "n1", "n2")


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("pods", [{}, {"local": True}, {"local": True, "pods": ALL[:2]}, {"pods": ["n2"]}])
def test_a_vip_leaves_a_node_that_forwards_nothing(pods, seed):
    world = World(size=3 + seed % 3, seed=seed, without_persistence=ALL[: seed % 4]).add("web", **pods)
    world.node_loss["n0"] = 1.0
    world.run(7.0)
    assert (world.count_moves(), world.failing_nodes) == (1, {"n0"})
    assert world.read_reason() == f"n0: {FAILS_TESTS}"


@pytest.mark.parametrize("seed", range(10))
def test_with_the_same_pods_clearly_worse_is_enough(seed):
    world = World(seed=seed).add("web", pods=ALL[1:])
    world.node_loss["n0"] = 0.5
    world.run(20.0)
    assert world.count_moves() == 1


@pytest.mark.parametrize("seed", range(10))
def test_a_vip_leaves_a_node_that_reaches_only_its_own_pod(seed):
    """Its tunnel is broken, so all other nodes lose only the SYNs to that pod."""
    world = World(seed=seed).add("web")
    world.cut_off_from_pods.add("n0")
    world.run(60.0)
    assert (world.count_moves(), world.blamed_nodes) == (1, set())


def test_one_failure_gets_all_vips_of_the_node_tested_but_each_moves_on_its_own_evidence():
    broken = [f"broken-{number}" for number in range(30)]
    world = World().add(*broken, "healthy", local=True, clients=0)
    world.clients[broken[0]] = 5
    world.pod_loss = lambda service, node: service in broken and node == "n0"
    world.run(15.0)
    assert ({*map(world.count_moves, broken)}, world.count_moves("healthy")) == ({1}, 0)


def test_both_addresses_of_a_service_move_if_one_fails():
    world = World().add("web", ips=["192.0.2.1", "2001:db8::1"])
    world.node_loss["n0", "2001:db8::1"] = 1.0
    world.run(12.0)
    assert world.count_moves() == 1
    assert world.path(index=0) == world.path(index=1)


@pytest.mark.parametrize(("ill", "healthy"), [("n1", "n2"), ("n2", "n1")])
def test_the_vip_finds_the_only_node_that_works(ill, healthy):
    world = World().add("web")
    world.node_loss = {"n0": 1.0, ill: 1.0}
    world.run(15.0)
    assert world.path() == ["n0", healthy]


def test_a_node_counts_as_failing_until_its_repair():
    world = World().add("web")
    world.node_loss["n0"] = 1.0
    world.run(VERDICT_LIFETIME + 20.0)
    assert world.blamed_nodes == {"n0"}
    assert (world.count_moves(), world.failing_nodes) == (1, {"n0"})
    world.node_loss.clear()
    world.run(12.0)
    assert (world.count_moves(), world.failing_nodes) == (1, set())
    assert world.planes["n1"].dataplane.list_failed_nodes(["192.0.2.1"]) == {"n0"}


@pytest.mark.parametrize("order", [("n2", "n0", "n1"), ("n0", "n1", "n2"), ("n1", "n2", "n0")])
def test_a_verdict_outlives_a_rolling_restart(order):
    world = World().add("web")
    world.node_loss["n0"] = 1.0
    world.run(8.0)
    world.clients["web"] = 0
    for name in order:
        world.restart(name)
    world.run(12.0)
    assert (world.count_moves(), world.failing_nodes) == (1, {"n0"})


@pytest.mark.parametrize("ill", ["n1", "n2"])
def test_a_dead_nodes_vip_goes_to_no_node_on_which_another_vip_fails(ill):
    world = World().add("web")
    world.services["other"] = replace(builders.service("other", "192.0.2.9", placed_on=ill), tcp_ports=(80,))
    world.pods["other"], world.clients["other"], world.node_loss[ill] = ALL, 5, 1.0
    world.publish()
    world.run(9.0)
    world.power_off("n0")
    world.run(0.4)
    assert world.path() == ["n0", *{"n1", "n2"} - {ill}]


@pytest.mark.extended
def test_a_failing_node_stays_known_after_the_last_alternative_has_died():
    world = World().add("web")
    world.node_loss["n0"] = 1.0
    world.run(8.0)
    (spare,) = set(ALL) - set(world.path())
    world.power_off(spare)
    world.run(3 * VERDICT_LIFETIME)
    assert world.blamed_nodes == {"n0"}


def test_a_failover_avoids_the_failing_node_unless_it_is_the_last():
    world = World().add("web")
    world.node_loss["n0"] = 1.0
    world.run(8.0)
    for _ in range(2):
        world.power_off(world.path()[-1])
        world.run(4.0)
    assert (sorted(world.path()[:3]), world.path()[3:]) == (list(ALL), ["n0"])


@pytest.mark.extended
def test_the_verdict_outlives_its_author():
    world = World(size=4).add("web")
    world.node_loss["n0"] = 1.0
    world.run(8.0)
    ((verdict, _),) = world.speakers["n3"].ownership.vip_state("192.0.2.1").verdicts
    world.power_off(verdict.author)
    world.run(2 * VERDICT_LIFETIME)
    assert world.blamed_nodes == {"n0"}


def test_a_single_syn_to_an_idle_vip_is_enough():
    world = World().add("web", clients=0)
    world.node_loss["n0"], world.clients["web"] = 1.0, 1
    world.run(1.0)
    world.clients["web"] = 0
    world.run(6.0)
    assert world.count_moves() == 1


def test_an_illness_is_found_at_once_although_an_outsider_has_made_the_tests_rare():
    world = World().add("web")
    world.outsiders["web"] = 5
    world.run(25.0)
    world.node_loss["n0"] = 1.0
    world.run(8.0)
    assert world.count_moves() == 1


def test_the_sweeps_of_an_away_node_find_its_illness():
    world = World().add("web")
    world.stop("n0")
    world.run(3.0)
    world.node_loss["n0"] = 1.0
    world.run(30.0)
    assert world.count_moves() == 1


def test_a_vip_moves_on_if_its_new_node_fails_too_but_not_back():
    world = World().add("web")
    for _ in range(3):
        world.node_loss = {world.path()[-1]: 1.0}
        world.run(14.0)
    assert (sorted(world.path()), world.path()[-1] in world.failing_nodes) == (list(ALL), True)


@pytest.mark.extended
def test_a_vip_that_has_failed_everywhere_moves_again_after_ten_minutes():
    world = World().add("web")
    for _ in range(3):
        world.node_loss = {world.path()[-1]: 1.0}
        world.run(14.0)
    world.run(PERIOD - 42.0)
    assert world.count_moves() == 2
    world.run(45.0)
    assert world.path()[3:] == ["n0"]


@pytest.mark.extended
def test_five_illnesses_in_a_row_are_five_moves():
    world = World().add("web")
    for number in range(1, 6):
        world.node_loss = {world.path()[-1]: 1.0}
        world.run(7.0)
        assert world.count_moves() == number
        world.node_loss.clear()
        world.run(PERIOD / 2 + 10.0)


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("without_persistence", [(), ALL])
def test_after_a_crash_of_its_speaker_a_node_keeps_what_it_serves(size, without_persistence):
    world = World(size, without_persistence=without_persistence)
    world.add("web", "dead", local=True).add("udp", tcp_ports=())
    world.pod_loss = lambda service, node: (service, node) == ("dead", "n0")
    world.crash("n0")
    world.run(7.0)
    moves = {name: world.count_moves(name) for name in world.services}
    assert moves == {"web": 0, "dead": 1, "udp": 0 if without_persistence else 1}


@pytest.mark.parametrize("head_start", [0.0, 4.0])
def test_the_trials_of_many_failing_vips_do_not_cost_a_crashed_node_its_healthy_one(head_start):
    broken = [f"broken-{number}" for number in range(60)]
    world = World(size=4).add(*broken, "healthy", local=True)
    world.pod_loss = lambda service, node: service in broken and node == "n0"
    world.run(head_start)
    world.crash("n0")
    world.run(7.0)
    assert ({*map(world.count_moves, broken)}, world.count_moves("healthy")) == ({1}, 0)


@pytest.mark.extended
def test_a_node_keeps_its_vip_through_a_long_crash_loop():
    world = World().add("web")
    world.crash("n0")
    world.run(200.0)
    assert world.count_moves() == 0


@pytest.mark.parametrize("size", [2, 3])
def test_a_hung_node_loses_its_vip_although_its_kernel_accepts_syns(size):
    world = World(size, without_persistence=ALL).add("web")
    world.freeze("n0", 20.0)
    world.run(6.0)
    assert world.count_moves() == 1


@pytest.mark.parametrize("size", [2, 3])
def test_a_node_whose_gossip_port_is_silent_keeps_its_vips(size):
    world = World(size).add("web", tcp_ports=())
    world.firewalled.add("n0")
    world.freeze("n0", 20.0)  # for its peers, that is the same as dropped packets
    world.run(10.0)
    assert world.count_moves() == 0
