"""Runs the controller as a process, with the embedded API server and a real one.

`program(kubeconfig, *flags)` starts it as controller-0, with leader election.  `until(event)` reads its log
up to this event; each process logs "starting", and only the leader "started".  `ask(path)` gets a page from
its health port, and `end(signal)` returns its exit status.  `POOL` is "one" with 192.0.2.0/30, and `SERVICE`
is default/web.  A Service gets the lowest free address.
"""

from __future__ import annotations

import http.client
import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from lab.api import start_api_process
from tests.allocator.clusters import clear
from tests.allocator.controller_process import POOL, SERVICE, program
from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE, wait_until


def kubectl(kubeconfig: Path, *arguments: str, manifest: object = None) -> str:
    # the lab's own API has no schemas to validate against
    source = ["--validate=false", "--filename=-"] if manifest else []
    command = ["kubectl", f"--kubeconfig={kubeconfig}", *arguments, *source]
    done = subprocess.run(
        command, input=json.dumps(manifest), capture_output=True, text=True, timeout=PATIENCE, check=True
    )
    return done.stdout


@dataclass(frozen=True)
class Server:
    """An API server that contains only Crier's namespace."""

    kubeconfig: Path
    """The test's access, with all rights."""
    account: Path
    """The controller's access."""


@contextmanager
def embedded() -> Iterator[Server]:
    with start_api_process("--metallb-crds") as server:
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "metallb-system"}}
        kubectl(server.kubeconfig, "create", manifest=namespace)
        yield Server(server.kubeconfig, server.kubeconfig)


@pytest.fixture(params=["embedded", "kube"])
def api(request: pytest.FixtureRequest) -> Iterator[Server]:
    if request.param == "kube":
        kube, accounts = request.getfixturevalue("real")  # kube-apiserver, and Crier's service accounts
        clear(kube)  # the tests share this server
        yield Server(kube.kubeconfig, accounts.controller)
        return
    with embedded() as server:
        yield server


@pytest.mark.system
def test_the_process_allocates_serves_its_pages_and_stops_cleanly(api: Server) -> None:
    with program(api.account, METALLB_ML_SECRET_NAME="memberlist") as running:
        running.until("started")
        assert running.ask("/healthz") == running.ask("/readyz") == b"ok"
        kubectl(api.kubeconfig, "apply", manifest=POOL)
        kubectl(api.kubeconfig, "apply", manifest=SERVICE)
        running.until("service_written", service="default/web")
        document = json.loads(running.ask("/status"))
        assert document["synced"] is True  # it has read and reconciled all Services
        metrics = running.ask("/metrics").decode().splitlines()
        assert 'metallb_allocator_addresses_in_use_total{pool="one"} 1' in metrics
        assert 'metallb_allocator_addresses_total{pool="one"} 4' in metrics
        assert 'metallb_allocator_ipv6_addresses_total{pool="one"} 0' in metrics
        assert "metallb_k8s_client_config_loaded_bool 1" in metrics
        assert "metallb_k8s_client_config_stale_bool 0" in metrics
        # The controller creates this Secret with the key for the speakers' gossip.
        secret = ("get", "secret", "-n", "metallb-system", "memberlist", "--ignore-not-found", "-o", "name")
        wait_until(lambda: kubectl(api.kubeconfig, *secret).strip() == "secret/memberlist")
        assert running.end(signal.SIGTERM) == 0
    web = json.loads(kubectl(api.kubeconfig, "get", "service", "web", "-o", "json"))
    assert [entry["ip"] for entry in web["status"]["loadBalancer"]["ingress"]] == ["192.0.2.0"]


def ips(kubeconfig: Path, name: str) -> list[str]:
    found = json.loads(kubectl(kubeconfig, "get", "service", name, "-o", "json"))
    return [entry["ip"] for entry in found["status"].get("loadBalancer", {}).get("ingress", ())]


def named(name: str) -> dict[str, Any]:
    return {**SERVICE, "metadata": {"name": name, "namespace": "default"}}


@pytest.mark.system
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_another_controller_takes_over(api: Server, number: signal.Signals) -> None:
    """The leader is killed or stopped while a Service waits, and the other controller gives it an address."""
    kubectl(api.kubeconfig, "apply", manifest=POOL)
    with program(api.account) as one:
        one.until("started")
        with program(api.account, METALLB_POD_NAME="controller-1") as two:
            two.until("starting")
            kubectl(api.kubeconfig, "apply", manifest=named("before"))
            one.until("service_written", service="default/before")
            standby = json.loads(two.ask("/status"))
            assert (standby["leading"], standby["synced"]) == (False, False)
            # --pod-failover is off.  `pod_failover_inactive` only says why it cannot work while it is on.
            assert standby["pod_failover_inactive"] == ""
            assert json.loads(one.ask("/status"))["leading"] is True
            metrics = two.ask("/metrics").decode()
            assert "crier_controller_leading 0" in metrics
            assert "config_loaded" not in metrics, "MetalLB's alerts must see only the leader"
            one.end(number)
            kubectl(api.kubeconfig, "apply", manifest=named("after"))
            two.until("leading")
            two.until("service_written", service="default/after")
            taken = json.loads(two.ask("/status"))
            assert taken["leading"] is True
            assert taken["leader"].startswith("controller-1_")
            assert (ips(api.kubeconfig, "before"), ips(api.kubeconfig, "after")) == (
                ["192.0.2.0"],
                ["192.0.2.1"],
            )


@pytest.mark.system
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_it_stops_without_an_api(number: signal.Signals, tmp_path: Path) -> None:
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{free_port()}"}}],
        "users": [{"name": "u", "user": {}}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "x",
    }
    (tmp_path / "config").write_text(json.dumps(config))
    with program(tmp_path / "config") as running:
        # Its first request, a search for other controllers, has failed.
        running.until("pods_not_listed")
        assert running.ask("/healthz") == b"ok"
        assert json.loads(running.ask("/status"))["synced"] is False
        assert running.end(number) == 0


@pytest.mark.system
def test_a_pod_or_a_web_site_without_permission_sees_only_the_probes() -> None:
    """Any pod can connect to the health port, and `kubectl port-forward` connects from the pod itself."""
    with embedded() as server, program(server.account) as running:
        running.until("started")
        assert b"Crier</title>" in running.ask("/")
        for path in ("/", "/page.json", "/status", "/metrics", "/healthz", "/readyz"):
            # A client with the server's own address, 127.0.0.1, is trusted.  127.0.0.9 plays another pod.
            connection = http.client.HTTPConnection(
                "127.0.0.1", running.port, PATIENCE, source_address=("127.0.0.9", 0)
            )
            connection.request("GET", path)
            answer = connection.getresponse()
            body = answer.read()
            connection.close()
            if path in ("/healthz", "/readyz"):
                assert (answer.status, body) == (200, b"ok")
            else:
                assert answer.status == 401
                assert b"port-forward" in body

        # A web site whose name resolves to 127.0.0.1 sends its requests through `kubectl port-forward`, too.
        for path, status in {"/": 403, "/page.json": 403, "/status": 403, "/healthz": 200}.items():
            with closing(http.client.HTTPConnection("127.0.0.1", running.port, PATIENCE)) as connection:
                connection.request("GET", path, headers={"Host": f"site.example:{running.port}"})
                assert connection.getresponse().status == status


@pytest.mark.system
def test_a_bad_flag_or_kubeconfig_gives_one_line_and_an_exit_status() -> None:
    with program(None, "--log-level=loud") as running:
        _, errors = running.process.communicate(timeout=PATIENCE)
        assert (running.process.returncode, errors.count("\n")) == (2, 1)
        assert errors.startswith("crier-controller: --log-level: 'loud' is not one of")
    with program(Path("/nonexistent/config")) as running:
        _, errors = running.process.communicate(timeout=PATIENCE)
        assert running.process.returncode == 1
        assert errors.startswith("crier-controller: no Kubernetes API from KUBECONFIG=/nonexistent/config")
        assert errors.count("\n") == 1
