"""A node's short silence does no lasting harm, and a hung node loses its VIP.

The tests of a class share a cluster with pod failover.  Its node `VICTIM` has the VIPs of three Services, and
the only pod of one.  `start_anew` replaces the speakers, because those that have seen a hiccup are more
patient with the next.  Their hiccup time is long, so that a busy machine cannot stretch an event beyond it.
"""

from __future__ import annotations

import time
from contextlib import contextmanager

import pytest

from lab.cluster import ClusterSettings
from lab.hiccups.clients import find_pod
from lab.hiccups.cluster import CLUSTER, LOCAL, NODES, SERVICES, VICTIM, WITHOUT_PERSISTENCE, HiccupCluster
from lab.host import run_directory
from lab.lan import Lan
from lab.switches.guarded import GuardedLan
from lab.wires import fill_queue
from tests.e2e.lab import remove_cluster
from tests.tools.extended import extended
from tests.tools.waiting import eventually, wait_until

pytestmark = pytest.mark.system

PATIENT = {"CRIER_HICCUP_TIME": "10s", "CRIER_CONNECTION_WAIT": "600"}
DURATION = 1.5
"""Seconds for which each event lasts."""


def pause(lan):
    lan.pause(VICTIM, DURATION)


def full_queue(lan):
    fill_queue(lan, VICTIM, 0.2, DURATION)


def unplugged_cable(lan):
    lan.cut(VICTIM)
    time.sleep(DURATION)
    lan.heal(VICTIM)


@contextmanager
def open_cluster(variables=PATIENT, lan=Lan, **more):
    settings = ClusterSettings(len(NODES), SERVICES, pod_failover=True, **more)
    cluster = HiccupCluster(run_directory.create(), settings, variables)
    cluster.lan = lan(cluster.run, len(NODES))
    try:
        cluster.set_up()
        yield cluster
    finally:
        remove_cluster(cluster)


def start_anew(cluster, variables):
    cluster.variables = variables
    cluster.restart_speakers()
    cluster.settle(has_persistence=True)


def check_harmless(cluster, event):
    with cluster.watch() as clients:
        event(cluster.lan)
        # A flow that has worked once may still be lost while the speakers deal with the node's return.
        since = time.monotonic() + 1
        for attempt in eventually():
            with attempt:
                assert clients.list_ended(since) == []
                assert clients.list_broken(since) == []
    assert cluster.count_unready_pods() == 0


class TestLayer2:
    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls):
        with open_cluster() as opened:
            yield opened

    @pytest.mark.parametrize("event", [pause, full_queue])
    @pytest.mark.parametrize(
        "variables", [pytest.param({}, id="plain"), extended({"CRIER_BALANCE": "true"}, name="balance")]
    )
    def test_sessions_have_their_pod_and_source_again(self, cluster, variables, event):
        start_anew(cluster, PATIENT | variables)
        check_harmless(cluster, event)
        wait_until(lambda: not cluster.list_moved())

    def test_the_local_vip_of_a_hung_node_moves(self, cluster):
        start_anew(cluster, {})
        with cluster.hang():  # the lab never marks the Node as not ready
            wait_until(lambda: find_pod(cluster.lan.client, cluster.vips[LOCAL.name]))
            assert LOCAL.name in cluster.list_moved()


class TestWhereAMoveWouldResetConnections:
    @pytest.fixture(
        scope="class",
        params=[
            extended({"variables": PATIENT | WITHOUT_PERSISTENCE}, name="no-persistence"),
            pytest.param({"lan": GuardedLan}, id="source-filter"),
        ],
    )
    @classmethod
    def cluster(cls, request):
        with open_cluster(**request.param) as opened:
            yield opened

    # The watchers learn only short silences, so the full queue comes last.
    @pytest.mark.parametrize("event", [unplugged_cable, pause, full_queue])
    def test_no_connection_ends(self, cluster, event):
        cluster.settle(has_persistence=False)
        check_harmless(cluster, event)


@pytest.mark.alone
def test_with_the_default_times_a_loose_cable_never_moves_the_vip_of_an_only_pod():
    with open_cluster(variables={}) as cluster:
        cluster.settle(has_persistence=True)
        with cluster.watch():
            moved = set()
            for _ in range(3):
                cluster.lan.cut(VICTIM)
                time.sleep(0.8)
                moved.update(cluster.list_moved())
                cluster.lan.heal(VICTIM)
                time.sleep(1.0)
                moved.update(cluster.list_moved())
                time.sleep(2.0)
                wait_until(lambda: not cluster.list_moved())
            assert moved == {CLUSTER.name, LOCAL.name}
        assert cluster.count_unready_pods() == 0


@pytest.mark.long
class TestBgp:
    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls):
        with open_cluster(router="bird", bgp_failover="gossip") as opened:
            yield opened

    @pytest.mark.parametrize("event", [pause, extended(full_queue)])
    def test_sessions_have_their_pod_and_source_again(self, cluster, event):
        start_anew(cluster, PATIENT)
        check_harmless(cluster, event)
