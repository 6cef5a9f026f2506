"""The client accepts the CAs that kubectl accepts, and still verifies chain and name.

MicroK8s has a CA without key usage, which urllib3 refuses from Python 3.13 on.  `make_keys` writes a CA
(ca.crt) and a server certificate for the addresses.  `authority_and_key` creates an unrelated CA.
"""

import datetime
import ssl
import threading
from contextlib import closing, nullcontext
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import urllib3
from cryptography import x509

from crier.kube.access import SERVICE_HOST, SERVICE_PORT, PodAccess
from crier.kube.errors import Unavailable
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.official_client import ClientAccess, ClientPodAccess
from crier.kube.transport import Transport
from lab.kube.pki import make_keys
from lab.kubeconfig import write_kubeconfig
from tests.crier.kube.credentials import Certificate, authority_and_key
from tests.crier.kube.recording_server import serve
from tests.tools.waiting import PATIENCE


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"ok")


@pytest.fixture
def microk8s(monkeypatch):
    """Leave the key usage out of new certificates, which urllib3's defaults refuse."""
    assert urllib3.util.create_urllib3_context().verify_flags & ssl.VERIFY_X509_STRICT
    add = x509.CertificateBuilder.add_extension

    def add_others(builder, extension, critical):
        return builder if isinstance(extension, x509.KeyUsage) else add(builder, extension, critical)

    monkeypatch.setattr(x509.CertificateBuilder, "add_extension", add_others)


def with_kubeconfig(directory, port):
    url, authority = f"https://127.0.0.1:{port}", (directory / "ca.crt").read_bytes()
    return from_kubeconfig(write_kubeconfig(directory / "config", url, token="a", authority=authority))


def in_a_pod(directory, port):
    (directory / "token").write_text("a")
    return PodAccess({SERVICE_HOST: "127.0.0.1", SERVICE_PORT: str(port)}, directory)


def as_controller(directory, port):
    (directory / "token").write_text("a")
    return ClientAccess(ClientPodAccess({SERVICE_HOST: "127.0.0.1", SERVICE_PORT: str(port)}, directory))


@pytest.mark.parametrize("connect", [with_kubeconfig, in_a_pod, as_controller])
def test_an_intermediate_ca(connect, tmp_path):
    ca = Certificate("cluster", Certificate("company", is_ca=True), is_ca=True)
    leaf = Certificate("server", ca, "localhost")
    (tmp_path / "ca.crt").write_bytes(ca.pem)
    (tmp_path / "server.pem").write_bytes(leaf.pem + leaf.key)
    api = serve(tmp_path / "server.pem")
    with api, closing(Transport(connect(tmp_path, api.server.server_port))) as transport:
        assert transport.request("GET", "/", timeout=PATIENCE) == b"{}"


@pytest.mark.parametrize("connect", [with_kubeconfig, in_a_pod, as_controller])
@pytest.mark.parametrize("error", [None, "address mismatch", "local issuer"])
def test_a_ca_without_key_usage(connect, error, tmp_path, microk8s):
    address = "127.0.0.2" if error == "address mismatch" else "127.0.0.1"
    keys = make_keys(tmp_path, [address], datetime.datetime.now(datetime.UTC))
    if error == "local issuer":
        keys.authority.write_bytes(authority_and_key()[0])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(keys.certificate, keys.key)
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        access = connect(tmp_path, server.server_port)
        serving = threading.Thread(target=server.handle_request, daemon=True)
        serving.start()
        outcome = pytest.raises(Unavailable, match=error) if error else nullcontext()
        with outcome, closing(Transport(access)) as transport:
            assert transport.request("GET", "/", timeout=PATIENCE) == b"ok"
        serving.join(PATIENCE)
