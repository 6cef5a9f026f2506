"""Runs a real Prometheus on the lab's client.  A file of targets stands for the discovery of pods."""

from __future__ import annotations

import http.client
import json
import urllib.parse
from contextlib import closing

from lab.cluster import Cluster
from lab.host import netns
from lab.node.kubelet import SYSTEM
from tests.manifests.metrics import RULES
from tests.tools.waiting import PATIENCE

METRICS_PORT, QUERY_PORT = 7472, 9090


class Prometheus:
    def __init__(self, cluster: Cluster, rules: object = RULES) -> None:
        self._cluster = cluster
        self._directory = directory = cluster.run.directory / "prometheus"
        directory.mkdir()
        configuration = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": [{"job_name": "crier", "file_sd_configs": [{"files": ["pods.json"]}]}],
        }
        (directory / "rules.yaml").write_text(json.dumps(rules), encoding="utf-8")
        (directory / "prometheus.yaml").write_text(json.dumps(configuration), encoding="utf-8")
        self.discover(*cluster.lan.nodes)
        command = ["prometheus", f"--config.file={directory}/prometheus.yaml"]
        command += [f"--storage.tsdb.path={directory}/data", f"--web.listen-address=127.0.0.1:{QUERY_PORT}"]
        cluster.processes.start("prometheus", command, namespace=cluster.lan.client.netns)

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
