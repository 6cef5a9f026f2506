"""Runs the shipped alerts in a real Prometheus, through routine work and through outages.

The lab has no garbage collector, so a speaker's objects outlive its pod.
"""

from __future__ import annotations

import json
import re
import signal
import time
from collections.abc import Iterator
from dataclasses import replace

import pytest

from lab.cluster import Cluster, ClusterSettings, Programs, our_programs
from lab.faults.stage import Stage
from lab.host import run_directory
from lab.node.kubelet import SYSTEM, slice_manifest
from lab.services import parse_services, pool_manifests
from tests.e2e.lab import remove_cluster
from tests.e2e.prometheus import METRICS_PORT, Prometheus
from tests.manifests.metrics import RULES
from tests.tools.waiting import PATIENCE, eventually, until

pytestmark = [pytest.mark.system, pytest.mark.alone]  # a speaker must restart within two `MINUTE`s

MINUTE = 5
ALERTS = 'alertname!~"CrierLoopLate|CrierGossipUnhealthy"'
"""Leaves out the alerts about an overloaded machine, which a test machine may be."""
FIRING = f'ALERTS{{{ALERTS},alertstate="firing"}}'
SELF_CHECKS = "CrierVipAnomaly"
"""Can be pending for a new VIP until its next self-check, which takes a real minute."""
PENDING_OR_FIRING = f'ALERTS{{{ALERTS},alertname!="{SELF_CHECKS}"}}'
METALLB = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"
[WEB] = parse_services("web")
APPS = [replace(WEB, name=f"app-{number}", families=("IPv4",)) for number in range(40)]


class Alerts(Prometheus):
    def speed_up(self) -> None:
        """Let a minute of the rules last `MINUTE` seconds, except in the alert of the self-checks."""

        def scale(rule: dict[str, object]) -> object:
            text = re.sub(r"\b(\d+)m\b", lambda minutes: f"{int(minutes[1]) * MINUTE}s", json.dumps(rule))
            text = text.replace(
                "(crier_speaker_silence_seconds) > 30", f"(crier_speaker_silence_seconds) > {MINUTE / 2}"
            )
            return rule if rule.get("alert") == SELF_CHECKS else json.loads(text)

        groups = [{**group, "rules": list(map(scale, group["rules"]))} for group in RULES["groups"]]
        (self._directory / "rules.yaml").write_text(json.dumps({"groups": groups}), encoding="utf-8")
        self._cluster.processes.all["prometheus"].send(signal.SIGHUP)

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


async def upgrade(cluster: Cluster, prometheus: Alerts) -> None:
    cluster.kill_controller()
    await cluster.processes.all["controller"].wait(PATIENCE)
    await cluster.start_controller()
    for node in cluster.lan.nodes:
        await Stage(cluster).replace_speaker(node)
    prometheus.discover(*cluster.lan.nodes)


async def drain(cluster: Cluster, prometheus: Alerts, node: str) -> None:
    cluster.kubelet.cordon(node, True)
    await until(lambda: not prometheus.query(f'metallb_speaker_announced{{node="{node}"}}'))
    cluster.kubelet.cordon(node, False)


async def test_no_alert_fires_in_routine_and_one_in_each_outage(cluster: Cluster) -> None:
    await cluster.start(lambda _: None)
    prometheus, api = Alerts(cluster), cluster.kubelet.api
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

    # A Service that was served loses its pods.
    slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
    endpoints = slice_manifest(APPS[0], "IPv4", cluster.lan.nodes.values(), prefer_same_node=False)
    api.delete(f"{slices}/{endpoints['metadata']['name']}")
    await prometheus.wait_for_outage({APPS[0].key})
    api.create(slices, endpoints)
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
