"""Plays faults in a cluster, and compares `crier history` with what the test has done, and when."""

from __future__ import annotations

import json
import signal
import subprocess
import time
from contextlib import contextmanager
from dataclasses import replace

import pytest
import trio

from crier.kube.model.incidents import RECORD_LEASE, IncidentLease
from crier.kube.model.timestamps import parse_time
from lab.cluster import Cluster, ClusterSettings
from lab.host import run_directory
from lab.host.process import entry_point
from lab.node.kubelet import SYSTEM
from lab.services import CATALOGUE, ServicePort
from speaker.features.incidents.silences import MAX_DETECTION_TIME
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import PATIENCE, eventually

pytestmark = pytest.mark.system

WEB = CATALOGUE["web"]
NODES = "node-1", "node-2", "node-3"
RECORD = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases/{RECORD_LEASE}"


@contextmanager
def open_cluster(settings):
    cluster = Cluster(run_directory.create(), settings)
    try:
        trio.run(cluster.start, lambda _: None)
        trio.run(cluster.ready)
        yield cluster
    finally:
        remove_cluster(cluster)


def run_history(cluster, *arguments):
    command = [entry_point("crier"), "history", f"--kubeconfig={cluster.kubeconfig}", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def wait_for_incident(cluster, *, is_over=True, **fields):
    """Return the newest incident with these fields."""
    for attempt in eventually():
        with attempt:
            time.sleep(1)  # each attempt starts a Python
            incidents = json.loads(run_history(cluster, "-o", "json"))["incidents"]
            found = [each for each in incidents if fields.items() <= each.items()]
            assert found, incidents
            assert bool(found[-1]["end"]) == is_over, incidents
    return found[-1]


def assert_covers(incident, began, ended):
    """Check the order of the times, which holds however slow the machine is."""
    assert began - 2 <= parse_time(incident["begin"]) <= ended - 1 <= parse_time(incident["end"]) + 1


def find_owner(cluster):
    return min(trio.run(cluster.ready).items())[1]


def test_a_pause_and_a_reboot_are_recorded():
    with open_cluster(ClusterSettings(len(NODES), (WEB,))) as cluster:
        time.sleep(MAX_DETECTION_TIME)  # just after its join, a witness gives only a bound for a begin
        owner, began = find_owner(cluster), time.time()
        cluster.lan.pause(owner, 4)
        ended = time.time()
        pause = wait_for_incident(cluster, cause="pause", nodes=[owner])
        assert_covers(pause, began, ended)
        assert (pause["moved_services"], bool(pause["moved_vips"])) == ([WEB.key], True)

        idle = max(set(NODES) - set(trio.run(cluster.ready).values()))
        began = time.time()
        cluster.power_off(idle)
        time.sleep(4)
        ended = time.time()
        trio.run(cluster.power_on, idle)
        assert_covers(wait_for_incident(cluster, cause="reboot", nodes=[idle]), began, ended)
        assert f"{idle} was down and rebooted" in run_history(cluster, idle)
        for attempt in eventually():
            with attempt:
                record = IncidentLease.decode(json.dumps(cluster.kubelet.api.get(RECORD)).encode())
                assert {"pause", "reboot"} <= {each.cause for each in record.incidents}


@pytest.mark.long
def test_a_bad_week_outlives_a_restart_of_all_pods():
    services = tuple(
        replace(WEB, name=f"web-{number}", ports=(ServicePort("http", "TCP", 80, 8100 + number),))
        for number in range(40)
    )
    with open_cluster(ClusterSettings(len(NODES), services)) as cluster:
        assert "No incident" in run_history(cluster)
        played = []

        def check(began, ended, **fields):
            played.append(incident := wait_for_incident(cluster, **fields))
            print(f"begin {parse_time(incident['begin']) - began:+.1f} s", end=", ")
            print(f"end {parse_time(incident['end']) - ended:+.1f} s: {incident['summary']}")
            assert_covers(incident, began, ended)
            trio.run(cluster.ready)

        began = time.time()
        cluster.lan.pause("node-2", 8)
        check(began, time.time(), cause="pause", nodes=["node-2"])

        began = time.time()
        cluster.lan.cut("node-3", silent=True)
        time.sleep(8)
        cluster.lan.heal("node-3")
        check(began, time.time(), cause="cut_off", nodes=["node-3"])

        began = time.time()
        with cluster.lan.outage():
            time.sleep(16)
        check(began, time.time(), nodes=[*NODES])

        began = time.time()
        for node in NODES:
            cluster.kubelet.set_pods_ready(node, False)
        wait_for_incident(cluster, cause="no_pod", is_over=False)
        ended = time.time()
        cluster.kubelet.set_pods_ready("node-1", True)
        check(began, ended, cause="no_pod")

        began = time.time()
        cluster.kill_controller()
        for node in NODES:
            cluster.power_off(node)
        time.sleep(30)
        trio.run(cluster.start_controller)
        for node in NODES:
            trio.run(cluster.power_on, node)
        outage = wait_for_incident(cluster, kind="cluster")
        assert parse_time(outage["begin"]) <= began + 1 < parse_time(outage["end"])
        assert (outage["hits_all"], outage["summary"]) == (True, "no speaker ran, for an unknown time")

        trio.run(cluster.ready)
        cluster.kill_controller()
        trio.run(cluster.processes.all["controller"].wait, PATIENCE)
        trio.run(cluster.start_controller)
        for node in NODES:
            trio.run(cluster.stop_speaker, node)
            cluster.start_speaker(node)
            trio.run(cluster.ready)
        print(text := run_history(cluster, "--all"))
        assert [each["summary"] for each in played if each["summary"] not in text] == []


@pytest.mark.long
def test_a_death_without_the_api_server_is_written_afterwards_on_two_nodes():
    with open_cluster(ClusterSettings(2, (WEB,))) as cluster:
        owner, api, began = find_owner(cluster), cluster.processes.all["api"], time.time()
        api.send(signal.SIGSTOP)
        try:
            cluster.power_off(owner)
            time.sleep(25)
        finally:
            api.send(signal.SIGCONT)
        ended = time.time()
        trio.run(cluster.power_on, owner)
        death = wait_for_incident(cluster, cause="reboot", nodes=[owner])
        print(run_history(cluster))
        assert_covers(death, began, ended)
        assert death["moved_vips"]


@pytest.mark.long
def test_with_bgp_a_lost_session_and_a_death_are_recorded():
    with open_cluster(ClusterSettings(len(NODES), (WEB,), router="frr")) as cluster:
        cluster.lan.pause("node-2", 4)
        wait_for_incident(cluster, kind="bgp")
        trio.run(cluster.ready)
        # On a busy machine, the lab's fast BFD also ends sessions of other nodes.
        sessions = {node: trio.run(cluster.status, node)["bgp"][0] for node in NODES}
        lost = {node for node, each in sessions.items() if each["counters"]["opens_sent"] > 1}
        incidents = json.loads(run_history(cluster, "-o", "json"))["incidents"]
        assert (
            {"node-2"}
            <= {node for each in incidents if each["kind"] == "bgp" for node in each["nodes"]}
            <= lost
        )
        cluster.power_off("node-3")
        assert wait_for_incident(cluster, nodes=["node-3"], is_over=False)["services"] == [WEB.key]
        print(run_history(cluster))
