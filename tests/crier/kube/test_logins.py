"""Tests when an exec plugin runs, and how an OIDC token is renewed.

`serve` records the requests that it gets, and responds with its `statuses`, later with 200.
"""

import base64
import json
import pty
import ssl
import subprocess
from contextlib import closing
from itertools import count

import pytest

from crier.kube.access import NoCluster
from crier.kube.errors import Forbidden
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.logins import RETRY_PAUSE, CachedLogin, Credential
from crier.kube.transport import Transport
from crier_cli.common.exit_status import Exit
from tests.crier.kube.credentials import Certificate
from tests.crier.kube.recording_server import serve
from tests.crier_cli.command import CRIER, TIMEOUT, crier
from tests.tools.waiting import PATIENCE

VERSION = {"apiVersion": "client.authentication.k8s.io/v1beta1"}


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


def write_config(directory, url, user, **cluster):
    config = {
        "clusters": [{"name": "a", "cluster": {"server": url, **cluster}}],
        "users": [{"name": "a", "user": user}],
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "current-context": "a",
    }
    (directory / "config").write_text(json.dumps(config))
    return directory / "config"


def plugin(directory, *statuses, before=""):
    """Return a user whose plugin prints the next of these results at each run, and fails after the last."""
    for number, status in enumerate(statuses, 1):
        (directory / str(number)).write_text(json.dumps({**VERSION, "status": status}))
    return {"exec": {**VERSION, "command": "sh", "args": ["-c", f"{before} echo >>runs; cat $(wc -l <runs)"]}}


@pytest.mark.parametrize(("lifetime", "cached"), [(300, 300), (1, 1), (-60, RETRY_PAUSE)])
def test_a_credential_counts_until_it_expires(lifetime, cached):
    now, runs = 0, count(1)
    login = CachedLogin(lambda: Credential(str(next(runs)), expires_at=now + lifetime), lambda: now)
    assert login.get().token == "1"
    now = cached - 0.1
    assert login.get().token == "1"
    now = cached
    assert login.get().token == "2"


def test_a_refused_token_is_renewed_but_not_for_each_request(directory, monkeypatch):
    monkeypatch.setattr("crier.kube.logins.RETRY_PAUSE", PATIENCE)
    user = plugin(directory, {"token": "a", "expirationTimestamp": "2999-01-01T00:00:00Z"}, {"token": "b"})
    server = serve()
    server.statuses = [200, 401, 200, 401, 401]
    with (
        server as (url, requests),
        closing(Transport(from_kubeconfig(write_config(directory, url, user)))) as api,
    ):
        for _ in range(2):
            api.request("GET", "/", timeout=PATIENCE)
        with pytest.raises(Forbidden):
            api.request("GET", "/", timeout=PATIENCE)
    assert [dict(each)["authorization"][-1] for each in requests] == list("aabbb")


def test_a_renewed_certificate_replaces_the_open_connections(directory):
    ca = Certificate("ca", host="localhost", is_ca=True)
    (pem := directory / "ca.pem").write_bytes(ca.pem + ca.key)
    statuses = [
        {"clientCertificateData": each.pem.decode(), "clientKeyData": each.key.decode()}
        for each in (Certificate("old", ca), Certificate("new", ca))
    ]
    server = serve(certificate=pem)
    server.server.socket.context.verify_mode = ssl.CERT_REQUIRED
    server.server.socket.context.load_verify_locations(pem)
    with server as (url, _):
        cluster = {"certificate-authority": "ca.pem"}
        access = from_kubeconfig(write_config(directory, url, plugin(directory, *statuses), **cluster))
        with closing(Transport(access)) as api:
            api.request("GET", "/", timeout=PATIENCE)
            access.note_refusal()
            api.request("GET", "/", timeout=PATIENCE)
    assert server.clients == ["old", "new"]


def test_a_failed_renewal_ends_even_a_watch(directory, monkeypatch):
    monkeypatch.setattr("crier.kube.logins.RETRY_PAUSE", PATIENCE)
    monkeypatch.setattr("crier_cli.common.command.has_reader", lambda _: True)
    server = serve()
    server.statuses = [401] * 100
    with server as (url, _):
        config = write_config(directory, url, plugin(directory, {"token": "a"}))
        done = crier(config, "status", "--watch", "--timeout", TIMEOUT)
    assert done.returncode == Exit.NO_CLUSTER
    assert done.stderr == "crier status: no credentials: exec plugin sh: it failed with exit code 1\n"
    assert (directory / "runs").read_text().count("\n") == 2


def test_a_plugin_prompts_while_the_output_goes_to_a_pipe(directory):
    user = plugin(directory, before="printf Password: >&2; read code; exit $code;")
    command = [CRIER, "pools", "--kubeconfig", write_config(directory, "https://127.0.0.1:1", user)]
    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
        keys.write(b"7\n")
        done = subprocess.run(
            command, stdin=stdin, capture_output=True, text=True, timeout=PATIENCE, check=False
        )
    assert done.stderr.startswith("Password:")
    assert done.stderr.endswith("exit code 7\n")


@pytest.mark.parametrize("script", ["yes SECRET", "echo '{\"token\": *SECRET'", "echo SECRET"])
def test_wrong_output_is_limited_and_not_shown(script, directory):
    user = plugin(directory, before=f"exec {script};")
    with pytest.raises(NoCluster, match="it printed") as problem:
        from_kubeconfig(write_config(directory, "https://127.0.0.1:1", user))
    assert "SECRET" not in str(problem.value)


def id_token(expiry):
    return f"e30.{base64.urlsafe_b64encode(json.dumps({'exp': expiry}).encode()).decode().rstrip('=')}.x"


def test_an_oidc_token_is_renewed_only_at_a_trusted_provider_and_saved(directory):
    ca = Certificate("ca", host="localhost", is_ca=True)
    (directory / "ca.pem").write_bytes(ca.pem + ca.key)
    provider, fresh = serve(certificate=directory / "ca.pem"), id_token(2**33)
    with provider as (url, requests):
        provider.document = {"token_endpoint": f"{url}/token", "id_token": fresh, "refresh_token": "new"}
        provider.statuses = [200, 401]  # it wants the client's name in the form
        settings = {"idp-issuer-url": url, "client-id": "me", "id-token": id_token(1), "refresh-token": "old"}
        user = {"auth-provider": {"name": "oidc", "config": settings}}
        with pytest.raises(NoCluster, match="certificate verify failed"):
            from_kubeconfig(write_config(directory, url, user))
        assert not requests
        settings["idp-certificate-authority"] = "ca.pem"
        config = write_config(directory, url, user)
        for _ in range(2):
            assert from_kubeconfig(config).credentials()["authorization"] == f"Bearer {fresh}"
    assert provider.bodies[2:] == [b"grant_type=refresh_token&refresh_token=old&client_id=me"]
    assert "refresh-token: new" in config.read_text()
