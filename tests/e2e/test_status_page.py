"""Watches the status page of a lab in a real browser, through routine work and through faults.

`lab` has node-1 to node-3 and the Service `web`.  `tab` shows the page.  `wait_for(css, *words)` waits until
the elements that match have all these words.  `ALARMS` collects each error that the page shows from then on.
"""

from __future__ import annotations

import signal
import socket
import time
from contextlib import closing, suppress
from dataclasses import replace

import pytest
import trio

from crier.kube.model.lease import CONTROLLER_LEASE
from crier.kube.model.timestamps import format_micro_time
from crier.kube.resources import LEASES
from lab.cluster import STATUS_PORT, Cluster, ClusterSettings
from lab.host import netns, run_directory
from lab.node.kubelet import SYSTEM, slice_manifest
from lab.services import CATALOGUE
from tests.allocator.features.page.browser import LiveTab
from tests.e2e.lab import remove_cluster
from tests.tools.waiting import PATIENCE, eventually

pytestmark = pytest.mark.system

WEB = CATALOGUE["web"]
NODES = "node-1", "node-2", "node-3"
ALARMS = """
window.alarms = new Set();
new MutationObserver(() => {
  for (const each of document.querySelectorAll(":is(#problems, #vips) .tag.bad"))
    alarms.add(each.closest("li, tr, summary").textContent);
}).observe(document.body, { subtree: true, childList: true, characterData: true });
"""


@pytest.fixture
def lab():
    cluster = Cluster(run_directory.create(), ClusterSettings(len(NODES), (WEB,)))
    try:
        trio.run(cluster.start, lambda _: None)
        yield cluster
    finally:
        remove_cluster(cluster)


@pytest.fixture
def tab(lab, tmp_path):
    trio.run(lab.addresses)
    url = f"http://127.0.0.1:{STATUS_PORT}/"
    with closing(LiveTab(lab.processes, lab.lan.control_plane.netns, url, tmp_path)) as opened:
        yield opened


@pytest.fixture
def wait_for(tab):
    def wait(css, *words, meanwhile=lambda: None):
        for attempt in eventually():
            with attempt:
                meanwhile()
                text = " ".join(tab.read(css))
                assert all(word in text for word in words), (text, tab.read("#problems li"))

    wait("#head, .vips", "no problems found", "announced")
    return wait


def restart_controller(lab):
    lab.kill_controller()
    lab.processes.all["controller"].popen.wait(PATIENCE)
    trio.run(lab.start_controller)


def test_new_services_a_cordon_and_a_restart_of_the_controller_show_no_error(lab, tab, wait_for):
    tab.run(ALARMS)
    api = lab.kubelet.api
    for number in range(40):
        service = replace(WEB, name=f"app-{number}")
        api.create("/api/v1/namespaces/default/services", service.manifest(prefer_same_node=True))
        time.sleep(0.2)  # so that each refresh meets a Service that has just been created
        endpoints = slice_manifest(service, "IPv4", lab.lan.nodes.values(), prefer_same_node=True)
        api.create("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoints)
    wait_for("#vips summary", "announced 41")

    lab.kubelet.cordon("node-1", True)
    for attempt in eventually():
        with attempt:
            assert tab.read("[data-head=VIPs]")[0] == "0"
    wait_for(".vips", "moved here: node-1 was cordoned")

    lab.kill_controller()
    lab.processes.all["controller"].popen.wait(PATIENCE)
    wait_for("#head", "out of date")
    trio.run(lab.start_controller)
    wait_for("#head", "no problems found")
    assert tab.run("[...alarms]") == []


@pytest.mark.long
def test_faults_are_shown_while_they_last_and_an_outage_also_afterwards(lab, tab, wait_for):
    lab.power_off("node-3")
    lab.kubelet.set_ready("node-3", False)
    wait_for("#problems li:first-child", "error", "node-3", "is down")

    for node in NODES[:2]:
        lab.power_off(node)
    wait_for("#problems li:first-child", "error", "no speaker answers")
    assert tab.run("document.title") == "no speaker answers – Crier"
    assert tab.read("[data-head=Gossip]") == ["unreachable"] * 3
    assert "API server" not in " ".join(tab.read("#problems li"))

    lab.kubelet.set_ready("node-3", True)
    for node in NODES:
        trio.run(lab.power_on, node)
    restart_controller(lab)
    wait_for("#head, .vips", "no problems found", "announced")
    wait_for(".timeline a", "unknown to", "all Services down")
    [outage] = (each for each in tab.read(".incidents .summary") if "no speaker" in each)
    assert "at most" not in outage

    api = lab.processes.all["api"]
    api.send(signal.SIGSTOP)
    try:
        wait_for("#head, #notice, .vips", "out of date", "Kubernetes API", "default/web")
    finally:
        api.send(signal.SIGCONT)
    wait_for("#head", "no problems found")


@pytest.mark.long
def test_pauses_between_two_outages_of_the_network_stay_apart(lab, tab, wait_for):
    def wait_for_labels(*words):
        for attempt in eventually():
            with attempt:
                labels = [label.rpartition(": ")[2] for label in tab.read(".timeline li:not(.service) a")]
                assert labels == [*words], tab.read(".incidents .summary")
                assert "to now" not in " ".join(tab.read(".timeline a"))
        trio.run(lab.ready)

    with lab.lan.outage():
        time.sleep(10)
    wait_for_labels("failed")
    for count in (1, 2):
        lab.lan.pause("node-2", 8)
        wait_for_labels("failed", *["paused"] * count)
    with lab.lan.outage():
        time.sleep(10)
    wait_for_labels("failed", "failed", "paused", "paused")


@pytest.mark.long
def test_clients_that_are_refused_are_counted(lab, wait_for):
    [address] = trio.run(lab.addresses)["web"]
    for node in NODES:
        lab.processes.all[f"backend-{node}"].expected = True
        lab.processes.all[f"backend-{node}"].kill_tree()

    def connect():
        with suppress(OSError):
            socket.create_connection((address, 80), 1).close()

    words = "default/web", "0 of", "attempts got a reply", "were refused"
    wait_for("#problems li", *words, meanwhile=lambda: netns.inside(lab.lan.client.netns, connect))


@pytest.mark.long
def test_a_standby_controller_shows_the_vips_and_the_incidents(lab, wait_for):
    lab.lan.pause("node-2", 3)
    wait_for(".incidents", "node-2 paused")

    def hold_lease():
        spec = {"holderIdentity": "another-controller", "renewTime": format_micro_time(time.time())}
        lab.kubelet.api.merge(LEASES.path(SYSTEM, CONTROLLER_LEASE), {"spec": spec})

    wait_for("[data-head=Role], .vips, .incidents", "standby", WEB.key, "node-2 paused", meanwhile=hold_lease)
