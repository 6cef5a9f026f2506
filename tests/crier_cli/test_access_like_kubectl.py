"""kubectl and `crier` get the same kubeconfig, variables and flags, and must log in as the same user.

The users have no permissions, so the real API server names them in its refusal.  ada and bob have tokens, and
carol a certificate.  By default, the kubeconfig has ada's token and trusts only the intermediate CA.  In a
case, `$name` stands for a value of the fixture `values`.
"""

import base64
import json
import os
import re
import ssl
import subprocess
from string import Template

import pytest

from crier.kube import kubeconfig_context
from crier_cli.common.exit_status import Exit
from tests.crier.kube.proxy import run_proxy
from tests.crier.kube.real_server import RealServer, in_pod
from tests.crier_cli.command import TIMEOUT, crier
from tests.tools.waiting import PATIENCE

VERSION = "client.authentication.k8s.io/v1"
CA = "certificate-authority"
CAROL = {"client-certificate": "carol.crt", "client-key": "carol.key"}
HIDDEN = {"server": "https://hidden.test"}
"""Only the proxies lead there."""
REMOTE = {"server": "https://0.0.0.0:$port", "tls-server-name": "hidden.test"}
"""Linux connects to loopback, but the rules for proxies take this for another machine."""
POD = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "$port"}
"""The pod's service account has bob's token."""


def case(who="", *, error="", cluster=(), user=None, flags="", **variables):
    """Describe a case in which `who` logs in, or in which nobody does and `crier` prints `error`."""
    return who, error, dict(cluster), user or {"token": "ada"}, flags, variables


def plugin(condition="true", status=None, version=VERSION, **fields):
    """Return a user whose plugin prints bob's token if a command of the shell succeeds."""
    output = json.dumps(
        {"apiVersion": version, "kind": "ExecCredential", "status": status or {"token": "bob"}}
    )
    arguments = ["-c", f'{condition} && printf %s "$0"', output]
    usual = {"apiVersion": VERSION, "command": "sh", "args": arguments, "interactiveMode": "IfAvailable"}
    return {"exec": usual | {"env": None} | fields}


CASES = {
    "intermediate CA": case("ada"),
    "embedded CA": case("ada", cluster={CA: None, f"{CA}-data": "$ca_data"}),
    "pinned server certificate": case("ada", cluster={CA: "server.crt"}),
    "CA of the system": case("ada", cluster={CA: None}, SSL_CERT_FILE="$directory/ca.crt"),
    "root without the chain": case(error="not trusted", cluster={CA: "root.crt"}),
    "another CA of that root": case(error="not trusted", cluster={CA: "sibling.crt"}),
    "wrong name": case(error="mismatch", cluster={"tls-server-name": "other.test"}),
    "only a common name": case(error="mismatch", cluster={"tls-server-name": "cn.test"}),
    "expired": case(error="has expired", cluster={"tls-server-name": "expired.test"}),
    "CA is no certificate": case(error="PEM", cluster={CA: "token"}),
    "CA twice": case(error="exclude", cluster={f"{CA}-data": "$ca_data"}),
    "CA and insecure": case(error="exclude", cluster={"insecure-skip-tls-verify": True}),
    "certificate": case("carol", user=CAROL),
    "wrong key": case(error="key is invalid", user=CAROL | {"client-key": "ca.key"}),
    "wrong token": case(error="Unauthorized", user={"token": "eve"}),
    "token and its file": case("bob", user={"token": "ada", "tokenFile": "token"}),
    "token and no file": case("ada", user={"token": "ada", "tokenFile": "gone"}),
    "wrong type": case(error="token: Expected", user={"token": ["ada"]}),
    "removed provider": case(error="gcp", user={"auth-provider": {"name": "gcp"}}),
    "home before pod": case("ada", KUBECONFIG="", **POD),
    "pod with a missing file": case("bob", KUBECONFIG="gone", **POD),
    "pod with an empty file": case("bob", KUBECONFIG=os.devnull, **POD),
    "pod with --token": case("ada", flags="--token=ada", KUBECONFIG="gone", **POD),
    "pod with a wrong flag": case(error="no such file", flags="--kubeconfig=gone", **POD),
    "plugin": case("bob", user=plugin("test -d .kube")),
    "plugin beside the file": case("bob", user=plugin(command="./shell")),
    "plugin with its PATH": case(
        "bob", user=plugin('test "$PATH" = a', env=[{"name": "PATH", "value": "a"}])
    ),
    "plugin with cluster": case("bob", user=plugin("env | grep -qF $ca_data", provideClusterInfo=True)),
    "plugin with certificate": case("carol", user=plugin(command="cat", args=[".kube/carol.json"])),
    "plugin and token": case("ada", user=plugin("false") | {"token": "ada"}),
    "plugin and certificate": case("carol", user=plugin("false") | CAROL),
    "plugin fails": case(error="exit code 1", user=plugin("false")),
    "plugin is missing": case(error="use brew", user=plugin(command="gone", installHint="use\nbrew")),
    "plugin must prompt": case(error="not a terminal", user=plugin(interactiveMode="Always")),
    "plugin prints more": case(error="it printed no", user=plugin("echo hello")),
    "plugin prints no token": case(error="must print a token", user=plugin(status={"token": ""})),
    "plugin of other version": case(error="apiVersion", user=plugin(version=f"{VERSION}beta1")),
    "HTTP proxy": case("ada", cluster=HIDDEN | {"proxy-url": "http://$proxy"}, NO_PROXY="*"),
    "HTTPS proxy": case("ada", cluster=HIDDEN | {"proxy-url": "https://$proxy"}),
    "SOCKS5": case("carol", cluster=HIDDEN | {"proxy-url": "socks5://$proxy"}, user=CAROL),
    "SOCKS5 with password": case("ada", cluster=HIDDEN, HTTPS_PROXY="socks5://me:s%40cret@$guarded"),
    "SOCKS5 refuses": case(error="the proxy", cluster=HIDDEN, HTTPS_PROXY="socks5://me:secret@$guarded"),
    "SOCKS5, wrong CA": case(error="not trusted", cluster={CA: "root.crt", "proxy-url": "socks5://$proxy"}),
    "SOCKS4": case(error="proxy-url", cluster={"proxy-url": "socks4://me:secret@$proxy"}),
    "proxy with password": case("bob", cluster=HIDDEN, user=plugin(), https_proxy="me:s%40cret@$guarded"),
    "proxy refuses": case(error="fails: 407", cluster=REMOTE, HTTPS_PROXY="http://me:secret@$guarded"),
    "upper case first": case("ada", cluster=HIDDEN, HTTPS_PROXY="$proxy", https_proxy="$guarded"),
    "other proxies": case("ada", cluster=REMOTE, ALL_PROXY="socks5://$guarded", HTTP_PROXY="$guarded"),
    "NO_PROXY": case("ada", cluster=REMOTE, HTTPS_PROXY="$guarded", NO_PROXY="a, 0.0.0.0/8"),
    "no proxy for loopback": case("ada", HTTPS_PROXY="$guarded"),
    "--user": case("bob", flags="--user other --request-timeout 1m"),
    "unknown --user": case(error="no user eve", flags="--user=eve"),
    "--cluster": case("ada", cluster={CA: "root.crt"}, flags="--cluster other --request-timeout=0"),
    "--server": case("ada", cluster={"tls-server-name": "other.test"}, flags="-s $url"),
    "--token": case("ada", user=plugin("false"), flags="--token ada"),
    "--as": case("eve", flags="--token=$admin --as eve --as-group a --as-group b --as-uid 7"),
    "--as-group alone": case(error="--as", flags="--as-group a"),
    "--insecure": case("ada", cluster={CA: "root.crt"}, flags="--insecure-skip-tls-verify=true"),
    "only flags": case(
        "carol",
        flags=f"-s $url --{CA} .kube/ca.crt --client-certificate .kube/carol.crt "
        "--client-key .kube/carol.key",
        KUBECONFIG="gone",
    ),
}


@pytest.fixture(scope="module")
def kube(kube_programs, tmp_path_factory):
    (directory := tmp_path_factory.mktemp("home") / ".kube").mkdir()
    with RealServer(kube_programs, directory) as server:
        server.start()
        (directory / "token").write_text("bob")
        (directory / "shell").symlink_to("/bin/sh")
        certificate, key = ((directory / name).read_text() for name in CAROL.values())
        status = {"clientCertificateData": certificate, "clientKeyData": key}
        (directory / "carol.json").write_text(plugin(status=status)["exec"]["args"][-1])
        yield server.kube


@pytest.fixture(scope="module")
def values(kube):
    port = int(kube.url.rpartition(":")[2])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(kube.keys.certificate, kube.keys.key)
    with run_proxy(port, tls) as proxy, run_proxy(port, tls, b"me:s@cret") as guarded:
        yield {
            "url": kube.url,
            "port": port,
            "directory": kube.directory,
            "admin": kube.keys.admin_token,
            "ca_data": base64.b64encode(kube.keys.authority.read_bytes()).decode(),
            "proxy": proxy,
            "guarded": guarded,
        }


def write_kubeconfig(kube, cluster, user):
    usual = {"server": kube.url, CA: "ca.crt"}
    config = {
        "clusters": [{"name": "main", "cluster": usual | cluster}, {"name": "other", "cluster": usual}],
        "users": [{"name": "main", "user": user}, {"name": "other", "user": {"token": "bob"}}],
        "contexts": [{"name": "main", "context": {"cluster": "main", "user": "main"}}],
        "current-context": "main",
    }
    (kube.directory / "config").write_text(json.dumps(config))


def find_user(refusal):
    return "".join(re.findall(r'User "(.*?)" cannot list', refusal))


@pytest.mark.root
@pytest.mark.parametrize("title", CASES)
def test_the_same_user_logs_in(title, kube, values, monkeypatch):
    filled = Template(json.dumps(CASES[title])).safe_substitute(values)
    who, error, cluster, user, flags, variables = json.loads(filled)
    write_kubeconfig(kube, cluster, user)
    for name in [name for name in os.environ if name.upper().endswith("_PROXY") or name in POD]:
        monkeypatch.delenv(name)
    for name, value in {
        "HOME": str(kube.directory.parent),
        "KUBECONFIG": ".kube/config",
        **variables,
    }.items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(kube.directory.parent)
    monkeypatch.setattr(kubeconfig_context, "SERVICE_ACCOUNT", kube.directory)

    kubectl = [
        *in_pod(kube.directory),
        kube.programs.kubectl,
        *flags.split(),
        "get",
        "--raw=/api/v1/services",
    ]
    theirs = subprocess.run(kubectl, input="", capture_output=True, text=True, timeout=PATIENCE, check=False)
    ours = crier(os.environ["KUBECONFIG"], "--timeout", TIMEOUT, *flags.split(), "pools")

    assert find_user(theirs.stderr) == who, theirs.stderr
    assert find_user(ours.stderr) == who, ours.stderr
    assert ours.returncode == (Exit.FORBIDDEN if who or error == "Unauthorized" else Exit.NO_CLUSTER)
    (line,) = ours.stderr.splitlines()
    assert error in line
    assert "secret" not in line
