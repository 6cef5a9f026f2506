"""Runs the shipped alerts in a real Prometheus, through routine work and through outages.

Prometheus runs on the lab's client.  A file of targets stands for the discovery of pods.  The lab has no
garbage collector, so a speaker's objects outlive its pod.
"""

from __future__ import annotations

import http.client
import json
import re
import signal
import time
import urllib.parse
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace

import pytest

from lab.cluster import Cluster, ClusterSettings, Programs, our_programs
from lab.faults.stage import Stage
from lab.host import netns, run_directory
from lab.node.kubelet import SYSTEM, slice_manifest
from lab.services import parse_services, pool_manifests
from tests.e2e.lab import remove_cluster
from tests.manifests.metrics import RULES
from tests.tools.waiting import PATIENCE, eventually, until

pytestmark = [pytest.mark.system, pytest.mark.alone]  # a speaker must restart within two `MINUTE`s

MINUTE = 5
METRICS_PORT, QUERY_PORT = 7472, 9090
ALERTS = 'alertname!~"CrierLoopLate|CrierGossipUnhealthy"'
"""Leaves out the alerts about an overloaded machine, which a test machine may be."""
FIRING = f'ALERTS{{{ALERTS},alertstate="firing"}}'
SELF_CHECKS = "CrierVipAnomaly"
"""Can be pending for a new VIP until its next self-check, which takes a real minute."""
PENDING_OR_FIRING = f'ALERTS{{{ALERTS},alertname!="{SELF_CHECKS}"}}'
METALLB = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"
[WEB] = parse_services("web")
APPS = [replace(WEB, name=f"app-{number}", families=("IPv4",)) for number in range(40)]


class Prometheus:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._directory = directory = cluster.run.directory / "prometheus"
        directory.mkdir()
        configuration = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": [{"job_name": "crier", "file_sd_configs": [{"files": ["pods.json"]}]}],
        }
        (directory / "rules.yaml").write_text(json.dumps(RULES), encoding="utf-8")
        (directory / "prometheus.yaml").write_text(json.dumps(configuration), encoding="utf-8")
        self.discover(*cluster.lan.nodes)
        command = ["prometheus", f"--config.file={directory}/prometheus.yaml"]
        command += [f"--storage.tsdb.path={directory}/data", f"--web.listen-address=127.0.0.1:{QUERY_PORT}"]
        cluster.processes.start("prometheus", command, namespace=cluster.lan.client.netns)

    def speed_up(self) -> None:
        """Let a minute of the rules last `MINUTE` seconds, except in the alert of the self-checks."""

        def scale(rule: dict[str, object]) -> object:
            text = re.sub(r"\b(\d+)m\b", lambda minutes: f"{int(minutes[1]) * MINUTE}s", json.dumps(rule))
            return rule if rule.get("alert") == SELF_CHECKS else json.loads(text)

        groups = [{**group, "rules": list(map(scale, group["rules"]))} for group in RULES["groups"]]
        (self._directory / "rules.yaml").write_text(json.dumps({"groups": groups}), encoding="utf-8")
        self._cluster.processes.all["prometheus"].send(signal.SIGHUP)

    def discover(self, *nodes: str) -> None:
        """Scrape the controller and these nodes' speakers.  Each new process is a new pod."""
        lan, processes = self._cluster.lan, self._cluster.processes.all
        hosts = {"controller": lan.control_plane, **{f"speaker-{node}": lan.nodes[node] for node in nodes}}
        targets = [
            {
                "targets": [f"{host.ipv4}:{METRICS_PORT}"],
                "labels": {
                    "namespace": SYSTEM,
                    "container": name.partition("-")[0],
                    "pod": f"{name}-{processes[name].pid}",
                },
            }
            for name, host in hosts.items()
        ]
        (self._directory / "next").write_text(json.dumps(targets), encoding="utf-8")
        (self._directory / "next").rename(self._directory / "pods.json")

    def query(self, expression: str) -> list[dict[str, str]]:
        """Return the labels of each series."""

        def send() -> list[dict[str, str]]:
            with closing(http.client.HTTPConnection("127.0.0.1", QUERY_PORT, timeout=PATIENCE)) as connection:
                connection.request("GET", f"/api/v1/query?query={urllib.parse.quote(expression)}")
                response = connection.getresponse()
                assert response.status == 200, response.read()
                return [each["metric"] for each in json.load(response)["data"]["result"]]

        return netns.inside(self._cluster.lan.client.netns, send)

    async def wait_until_healthy(self, services: int) -> None:
        """Wait for new scrapes of all pods, in which these many Services are announced and no alert pends."""
        start = time.time()
        async for attempt in eventually(OSError):
            with attempt:
                assert len(self.query(f"up == 1 and timestamp(up) > {start}")) == 4
                for metric in ("crier_controller_vip_expected", "metallb_speaker_announced"):
                    assert len(self.query(f"count by (service) ({metric})")) == services
                assert not self.query(PENDING_OR_FIRING)

    async def wait_for_outage(self, services: set[str]) -> None:
        """Wait until the alerts of these Services fire, and no other."""
        async for attempt in eventually():
            with attempt:
                firing = {(each["alertname"], each.get("service")) for each in self.query(FIRING)}
                assert firing == {("CrierServiceNotAnnounced", service) for service in services}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    usual, flag = our_programs(), f"--plain-metrics-port={METRICS_PORT}"
    programs = Programs((*usual.controller, flag), (*usual.speaker, flag))
    cluster = Cluster(run_directory.create(), ClusterSettings(3, (WEB,), programs=programs))
    yield cluster
    remove_cluster(cluster)


def create_apps(cluster: Cluster) -> None:
    for app in APPS:
        endpoints = slice_manifest(app, "IPv4", cluster.lan.nodes.values(), prefer_same_node=False)
        cluster.kubelet.api.create("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoints)
        cluster.kubelet.api.create(
            "/api/v1/namespaces/default/services", app.manifest(prefer_same_node=False)
        )


async def upgrade(cluster: Cluster, prometheus: Prometheus) -> None:
    cluster.kill_controller()
    await cluster.processes.all["controller"].wait(PATIENCE)
    await cluster.start_controller()
    for node in cluster.lan.nodes:
        await Stage(cluster).replace_speaker(node)
    prometheus.discover(*cluster.lan.nodes)


async def drain(cluster: Cluster, prometheus: Prometheus, node: str) -> None:
    cluster.kubelet.cordon(node, True)
    await until(lambda: not prometheus.query(f'metallb_speaker_announced{{node="{node}"}}'))
    cluster.kubelet.cordon(node, False)


async def test_no_alert_fires_in_routine_and_one_in_each_outage(cluster: Cluster) -> None:
    await cluster.start(lambda _: None)
    prometheus, api = Prometheus(cluster), cluster.kubelet.api
    services = {service.key for service in (WEB, *APPS)}
    await prometheus.wait_until_healthy(1)

    create_apps(cluster)
    await prometheus.wait_until_healthy(len(services))
    prometheus.speed_up()  # only now, because the ARP probes of 40 new VIPs take up to 20 real seconds
    await upgrade(cluster, prometheus)
    await prometheus.wait_until_healthy(len(services))
    for node in cluster.lan.nodes:
        await drain(cluster, prometheus, node)
    await prometheus.wait_until_healthy(len(services))
    assert not prometheus.query(f"count_over_time({FIRING}[1h])")

    # The advertisement leaves one Service out.
    api.merge("/api/v1/namespaces/default/services/web", {"metadata": {"labels": {"left-out": "yes"}}})
    others = {"matchExpressions": [{"key": "left-out", "operator": "DoesNotExist"}]}
    api.merge(f"{METALLB}/l2advertisements/lan", {"spec": {"serviceSelectors": [others]}})
    await prometheus.wait_for_outage({WEB.key})

    api.delete(f"{METALLB}/l2advertisements/lan")
    await prometheus.wait_for_outage(services)
    _, advertisement = pool_manifests(SYSTEM)
    api.create(f"{METALLB}/l2advertisements", advertisement)
    await prometheus.wait_until_healthy(len(services))

    # A crashed speaker is no outage, because a peer stands in.
    crashed = prometheus.query("metallb_speaker_announced")[0]["node"]
    cluster.kill_speaker(crashed)
    await until(lambda: prometheus.query(FIRING))
    assert {each["alertname"] for each in prometheus.query(PENDING_OR_FIRING)} == {"CrierSpeakerDown"}

    for node in cluster.lan.nodes.keys() - {crashed}:
        cluster.kill_speaker(node)
    prometheus.discover()
    await prometheus.wait_for_outage(services)
