"""Runs the embedded and a real API server.  Contract tests check that both behave the same."""

from __future__ import annotations

import itertools
import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from kubernetes import client, config

from lab.api import start_api_process
from lab.kube import Kube, KubePrograms, start_kube
from lab.kube.install import Accounts, install, install_crds
from tests.tools.waiting import PATIENCE

KINDS = ("embedded", "kube")
"""The API servers: `embedded`, and `kube` for the real one."""

_new_client: Any = config.new_client_from_config  # the package has no types here

_serial = itertools.count(1)


@dataclass(frozen=True, slots=True)
class Answer:
    """One HTTP answer."""

    status: int
    headers: Mapping[str, str]
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text)


@dataclass(slots=True)
class ApiServer:
    """A running API server of any kind, reached only through its kubeconfig."""

    kubeconfig: Path
    kubectl_program: str
    embedded: bool
    client: Any = field(init=False)

    def __post_init__(self) -> None:
        self.client = _new_client(str(self.kubeconfig))

    @property
    def core(self) -> Any:
        """The official client's core group.  `Any`, because mypy sees all its fields as optional."""
        return client.CoreV1Api(self.client)

    def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        content_type: str = "application/json",
        accept: str = "application/json",
    ) -> Answer:
        """Send a request and return the answer.  The body is sent as JSON, unless it is already `bytes`."""
        configuration = self.client.configuration
        headers = {"Accept": accept, "Content-Type": content_type}
        for credential in configuration.auth_settings().values():
            headers[credential["key"]] = credential["value"]
        data = body if isinstance(body, bytes | None) else json.dumps(body).encode()
        pool = self.client.rest_client.pool_manager
        reply = pool.request(
            method, configuration.host + path, body=data, headers=headers, retries=False, timeout=PATIENCE
        )
        return Answer(reply.status, reply.headers, reply.data.decode())

    def watch(self, path: str, **query: str | int) -> list[dict[str, Any]]:
        """Return the events of a watch.  It ends after `timeoutSeconds`."""
        query.setdefault("timeoutSeconds", 1 if self.embedded else 2)  # the imitation never drops events
        text = "&".join(f"{name}={value}" for name, value in {"watch": "true", **query}.items())
        answer = self.call("GET", f"{path}?{text}")
        assert answer.status == 200, answer.text
        return [json.loads(line) for line in answer.text.splitlines()]

    def kubectl(
        self, *arguments: str, stdin: str = "", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        command = [self.kubectl_program, f"--kubeconfig={self.kubeconfig}", *arguments]
        # kubectl caches discovery by host and port, and tests reuse ports, so each server gets its own HOME
        environment = {
            "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(self.kubeconfig.parent),
            "EDITOR": "true",
        }
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=PATIENCE, env=environment
        )
        if check:
            assert done.returncode == 0, f"{' '.join(command)}: {done.stderr}"
        return done


@contextmanager
def _embedded() -> Iterator[ApiServer]:
    kubectl = shutil.which("kubectl") or "kubectl"
    with start_api_process("--metallb-crds", "--seed", "1") as process:
        yield ApiServer(process.kubeconfig, kubectl, embedded=True)


@contextmanager
def _kube(found: KubePrograms) -> Iterator[ApiServer]:
    with start_kube(found) as kube:
        install_crds(kube)
        yield ApiServer(kube.kubeconfig, str(found.kubectl), embedded=False)


def _starter(kind: str, request: pytest.FixtureRequest) -> AbstractContextManager[ApiServer]:
    return _embedded() if kind == "embedded" else _kube(request.getfixturevalue("kube_programs"))


@pytest.fixture(scope="package", params=["embedded", pytest.param("kube", marks=pytest.mark.long)])
def api_server(request: pytest.FixtureRequest) -> Iterator[ApiServer]:
    """Yield the API server that all contract tests share.  Each test has its own Kubernetes namespace."""
    with _starter(request.param, request) as server:
        yield server
        server.client.close()


@pytest.fixture
def namespace(api_server: ApiServer) -> Iterator[str]:
    """Create a Kubernetes namespace for one test, and yield its name."""
    name = f"t{next(_serial)}"
    answer = api_server.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
    assert answer.status == 201, answer.text
    yield name
    api_server.call("DELETE", f"/api/v1/namespaces/{name}")


# The other tests use a second server, which has all our manifests.


@pytest.fixture(scope="package")
def kube(kube_programs: KubePrograms) -> Iterator[Kube]:
    """Yield a real API server with an audit log, which `Kube.requests` reads."""
    with start_kube(kube_programs, audit=True) as kube:
        yield kube


@pytest.fixture(scope="package")
def accounts(kube: Kube) -> Accounts:
    """Create the service accounts of manifests/base, and return their kubeconfigs."""
    return install(kube)


@pytest.fixture(scope="package")
def system(kube: Kube, accounts: Accounts) -> Iterator[ApiServer]:
    """Yield the server of the fixture `kube`, with the permissions of an administrator."""
    assert accounts.speaker.exists()
    server = ApiServer(kube.kubeconfig, str(kube.programs.kubectl), embedded=False)
    yield server
    server.client.close()
