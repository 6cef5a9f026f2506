"""Tests that `crier` reads a kubeconfig as kubectl does, in all forms that people save, and shows no secret.

`find_access(path)` and `from_kubeconfig` return the server (`host`) and the HTTP headers (`credentials()`),
with which a `Transport` sends requests.  `service_account` writes a pod's token and `ca.crt` into a
directory, which `PodAccess` reads.  `authority_and_key` creates another self-signed certificate and its key.
"""

from __future__ import annotations

import base64
import json
import os
import ssl
import subprocess
import sys
import tempfile
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

import pytest
import yaml

from crier.kube import access, kubeconfig_files
from crier.kube.access import AnonymousAccess, NoCluster, NoCredentials, PodAccess
from crier.kube.client import find_access
from crier.kube.errors import Unavailable
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.model.distributions import Distribution
from crier.kube.official_client import ClientAccess
from crier.kube.transport import Transport
from tests.crier.kube.credentials import authority_and_key, service_account
from tests.crier.kube.recording_server import serve
from tests.tools.waiting import PATIENCE

SECRET = "NOT-A-REAL-TOKEN"


def kubeconfig(name: str = "a", **user: Any) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": name, "cluster": {"server": f"http://{name}.example"}}],
        "users": [{"name": name, "user": user}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
        "current-context": name,
    }


@pytest.fixture
def home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """A home directory with a kubeconfig for `home`."""
    for variable in ("KUBERNETES_SERVICE_HOST", "KUBECONFIG", "HTTPS_PROXY", "https_proxy", "HTTP_PROXY"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / ".kube").mkdir()
    (tmp_path / ".kube/config").write_text(yaml.safe_dump(kubeconfig("home")))
    return tmp_path


@pytest.mark.parametrize("value", [None, ""])
def test_an_empty_variable_means_the_users_own_file(
    value: str | None, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if value is not None:
        monkeypatch.setenv("KUBECONFIG", value)
    assert find_access().host == "http://home.example"


TEXT = yaml.safe_dump(kubeconfig())
FORMS = {
    "utf-16 as PowerShell writes it": TEXT.encode("utf-16"),
    "utf-16 with windows lines": TEXT.replace("\n", "\r\n").encode("utf-16"),
    "utf-8 with a byte order mark": TEXT.encode("utf-8-sig"),
    "json with tabs": json.dumps(kubeconfig(), indent="\t").encode(),
    "json in utf-16": json.dumps(kubeconfig(), indent=1).encode("utf-16"),
    "two documents": f"{TEXT}---\n{yaml.safe_dump(kubeconfig('b'))}".encode(),  # the first counts
    "a marker before the document": f"---\n{TEXT}".encode(),
    "null lists": (TEXT + "extensions: null\npreferences: {}\n").encode(),
}


@pytest.mark.parametrize("form", FORMS)
def test_files_as_people_save_them(form: str, home: Path) -> None:
    (home / "config").write_bytes(FORMS[form])
    assert find_access("config").host == "http://a.example"


def test_of_several_files_the_first_context_counts(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise `crier` would change another cluster than kubectl."""
    (home / "sub").mkdir()
    (home / "sub/token").write_text("from-b\n")
    (home / "empty").write_text("")
    (home / "a").write_text(yaml.safe_dump(kubeconfig("a")))
    (home / "b").write_text(yaml.safe_dump(kubeconfig("a", token="other") | {"current-context": ""}))
    (home / "sub/b").write_text(yaml.safe_dump(kubeconfig("b", tokenFile="token")))  # relative to sub/
    # The file `b` is the first with a user "a", and the file `a` the first with a current-context.
    monkeypatch.setenv("KUBECONFIG", "gone:empty:b:a:sub/b")
    assert find_access().host == "http://a.example"
    assert from_kubeconfig().credentials()["authorization"] == "Bearer other", "the first entry counts"
    found = from_kubeconfig(context="b")
    assert (found.host, found.credentials()["authorization"]) == ("http://b.example", "Bearer from-b")


def test_impersonation(home: Path) -> None:
    user = {"as": "jürgen", "as-groups": ["ops", "dev"], "as-user-extra": {"a/b": ["1", "2"]}, "token": "t"}
    (home / "config").write_text(yaml.safe_dump(kubeconfig(**user)))
    with serve() as (url, requests):
        credentials = find_access("config")
        credentials.host = url
        Transport(credentials).request("GET", "/version", timeout=PATIENCE)
    sent = [(name, value) for name, value in requests[0] if name.startswith("Impersonate")]
    assert sent == [
        ("Impersonate-User", "jürgen".encode().decode("latin-1")),  # http.server reads UTF-8 as Latin-1
        ("Impersonate-Group", "ops"),
        ("Impersonate-Group", "dev"),
        ("Impersonate-Extra-a%2Fb", "1"),
        ("Impersonate-Extra-a%2Fb", "2"),
    ]


@pytest.mark.parametrize("content", [f"{SECRET}\n", f"\r\n{SECRET}\r\n", f"{SECRET}\n".encode("utf-8-sig")])
def test_a_token_file_that_ends_with_a_newline(content: str | bytes, home: Path) -> None:
    (home / "token").write_bytes(content.encode() if isinstance(content, str) else content)
    (home / "config").write_text(yaml.safe_dump(kubeconfig(tokenFile="token")))
    assert find_access("config").credentials()["authorization"] == f"Bearer {SECRET}"


def test_a_deeply_nested_file_is_refused(home: Path) -> None:
    (home / "config").write_text("[" * 200_000)
    with pytest.raises(NoCluster, match=r"Stack overflow|recursion"):
        find_access("config")


def test_a_token_file_is_read_again(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "TOKEN_LIFETIME", 0.0)  # the seconds for which a token is cached
    (home / "token").write_text("first")
    (home / "config").write_text(yaml.safe_dump(kubeconfig(tokenFile="token")))
    credentials = find_access("config")
    (home / "token").write_text("second")
    assert credentials.credentials()["authorization"] == "Bearer second"


@pytest.mark.parametrize("token", [f"{SECRET}\nx", f"{SECRET}\x00", f"{SECRET}“"])
def test_no_error_shows_a_token(token: str, home: Path) -> None:
    """These tokens are invalid in an HTTP header, and the HTTP library's error would show that header."""
    (home / "token").write_text(token)
    for user in ({"token": token}, {"tokenFile": "token"}, {"as": token}):
        (home / "config").write_text(yaml.safe_dump(kubeconfig(**user), allow_unicode=True))
        with pytest.raises((Unavailable, NoCluster, NoCredentials)) as problem:
            Transport(find_access("config")).request("GET", "/version", timeout=1)
        seen: BaseException | None = problem.value
        while seen is not None:
            assert SECRET not in repr(seen) + str(seen)
            seen = seen.__cause__ or (None if seen.__suppress_context__ else seen.__context__)
    with pytest.raises(Unavailable) as refusal:
        Transport(AnonymousAccess("http://127.0.0.1:1")).request("GET", "/", headers={"X": token}, timeout=1)
    assert SECRET not in str(refusal.value)


def test_an_invalid_file_is_named_without_its_content(home: Path) -> None:
    (home / "config").write_text(f"users:\n- name: a\n  user: {{password: *{SECRET}}}\n")  # an unknown alias
    with pytest.raises(NoCluster, match="config: line 3: not valid YAML") as problem:
        find_access("config")
    assert SECRET not in str(problem.value)
    (home / "config").write_text("clusters: 5\n")
    with pytest.raises(NoCluster, match="config: clusters: must be a list"):
        find_access("config")
    (home / "config").write_text(yaml.safe_dump(kubeconfig() | {"current-context": ""}))
    with pytest.raises(NoCluster, match="no current-context"):
        find_access("config")


def test_a_pipe() -> None:
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "wb") as pipe:
            pipe.write(TEXT.encode())
        assert from_kubeconfig(f"/dev/fd/{reading}").host == "http://a.example"


@pytest.mark.parametrize("server", ["http://a.example", "a.example"])
def test_a_flag_does_not_make_a_token_travel_unencrypted(server: str, home: Path) -> None:
    (home / "config").write_text(yaml.safe_dump(kubeconfig(token=SECRET)).replace("http:", "https:"))
    assert not from_kubeconfig("config", flags={"server": server}).credentials()


@pytest.mark.parametrize("is_linux", [True, False])
def test_no_key_stays_in_a_file(is_linux: bool, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (scratch := home / "tmp").mkdir()
    if is_linux:  # as in a pod: the image's Python lacks this function, and no directory is writable
        monkeypatch.delattr(os, "memfd_create", raising=False)
    else:
        is_directory = os.path.isdir
        monkeypatch.setattr(os.path, "isdir", lambda path: path != "/proc/self/fd" and is_directory(path))
    monkeypatch.setattr(tempfile, "tempdir", str(home / "missing" if is_linux else scratch))
    certificate, key = (base64.b64encode(each).decode() for each in authority_and_key())
    config = kubeconfig(**{"client-certificate-data": certificate, "client-key-data": key})
    (home / "config").write_text(yaml.safe_dump(config).replace("http:", "https:"))
    with closing(Transport(from_kubeconfig("config"))):
        assert list(scratch.iterdir()) == []


def test_a_proxy_is_not_used_for_this_machine(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", "http://127.0.0.1:1")
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    with serve() as (url, requests):
        config = kubeconfig()
        config["clusters"][0]["cluster"]["server"] = url
        (home / "config").write_text(yaml.safe_dump(config))
        Transport(find_access("config")).request("GET", "/version", timeout=PATIENCE)
        assert len(requests) == 1


def test_running_pods_accept_a_new_certificate_authority(tmp_path: Path) -> None:
    """The kubelet replaces the file when the cluster's authorities are rotated."""
    service_account(tmp_path)
    certificate, key = authority_and_key()
    (tmp_path / "server.pem").write_bytes(certificate + key)
    server = serve(certificate=tmp_path / "server.pem")
    with server:
        port = str(server.server.server_address[1])
        pod = PodAccess({access.SERVICE_HOST: "127.0.0.1", access.SERVICE_PORT: port}, tmp_path)
        transport = Transport(pod)
        with pytest.raises(Unavailable, match="certificate"):
            transport.request("GET", "/version", timeout=PATIENCE)
        (tmp_path / "ca.crt").write_bytes(certificate)
        assert transport.request("GET", "/version", timeout=PATIENCE) == b"{}"


@pytest.mark.parametrize(
    ("exists", "is_readable", "advice"),
    [
        (False, False, "name your kubeconfig in the variable KUBECONFIG"),
        (True, True, "to use that of K3s, run: export KUBECONFIG={file}"),
        (True, False, '-o "$USER" {file} ~/k3s.kubeconfig && export KUBECONFIG=~/k3s.kubeconfig'),
    ],
)
def test_without_a_kubeconfig_that_of_a_distribution_is_named(
    exists: bool, is_readable: bool, advice: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "k3s.yaml"
    if exists:
        file.touch()
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setattr(kubeconfig_files, "DISTRIBUTIONS", [Distribution(name="K3s", kubeconfig=str(file))])
    monkeypatch.setattr(os, "access", lambda path, _: path != str(file) or is_readable)  # root may read all
    with pytest.raises(NoCluster, match=r"^no such file: ~/\.kube/config; ") as raised:
        kubeconfig_files.find_files()
    assert str(raised.value).endswith(advice.format(file=file))


@pytest.mark.parametrize("wrap", [lambda access: access, ClientAccess], ids=["own", "official client"])
@pytest.mark.parametrize(
    ("cluster", "error"),
    [
        ({"certificate-authority": "both.pem"}, ""),
        ({"insecure-skip-tls-verify": True}, ""),
        ({"certificate-authority": "both.pem", "tls-server-name": "other.example"}, "mismatch"),
        ({}, "self.signed"),
    ],
)
@pytest.mark.filterwarnings("ignore::urllib3.exceptions.InsecureRequestWarning")
def test_both_sides_verify_certificates(cluster: dict, error: str, wrap: Any, home: Path) -> None:
    certificate, key = authority_and_key()
    (pem := home / ".kube/both.pem").write_bytes(certificate + key)
    server = serve(certificate=pem)
    server.server.socket.context.verify_mode = ssl.CERT_REQUIRED
    server.server.socket.context.load_verify_locations(pem)
    user = {"client-certificate": "both.pem", "client-key-data": base64.b64encode(key).decode()}
    config = kubeconfig(**user)
    with server as (url, _):
        config["clusters"][0]["cluster"] = {"server": url, **cluster}
        (home / ".kube/config").write_text(yaml.safe_dump(config))
        outcome = pytest.raises(Unavailable, match=error) if error else nullcontext()
        with outcome, closing(Transport(wrap(find_access()))) as transport:
            assert transport.request("GET", "/", timeout=PATIENCE) == b"{}"


def test_an_exec_plugin_and_a_proxy(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("no_proxy", "")
    version = {"apiVersion": "client.authentication.k8s.io/v1"}
    output = json.dumps({**version, "kind": "ExecCredential", "status": {"token": SECRET}})
    config = kubeconfig(exec={**version, "command": "echo", "args": [output]})
    with serve() as (url, requests):
        config["clusters"][0]["cluster"] = {"server": "http://127.0.0.2:1", "proxy-url": url}
        (home / "config").write_text(yaml.safe_dump(config))
        Transport(find_access("config")).request("GET", "/", timeout=PATIENCE)
    assert {("Host", "127.0.0.2:1"), ("authorization", f"Bearer {SECRET}")} <= set(requests[0])


def test_a_command_imports_no_slow_library(home: Path) -> None:
    program = """if True:
        import sys
        from crier_cli.why import command, local_probes
        from crier.kube.client import Api
        Api.connect(), local_probes.read_routes()
        print(*sys.modules)"""
    modules = subprocess.check_output([sys.executable, "-c", program])
    assert not {b"kubernetes", b"pyroute2", b"scapy"} & set(modules.split())
