"""Tests the installed command briefly, without Linux or pytest: `python tests/crier_cli/smoke.py`.

GitHub's workflow runs it on macOS and Windows, and test_other_systems.py on their imitations.
"""

import io
import json
import tempfile
import threading
from contextlib import redirect_stderr, redirect_stdout, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from crier_cli.common.subcommands import SUMMARIES
from crier_cli.main import main

POOL = {
    "apiVersion": "metallb.io/v1beta1",
    "kind": "IPAddressPool",
    "metadata": {"name": "office", "namespace": "metallb-system"},
    "spec": {"addresses": ["192.0.2.0/30"]},
}
KUBECONFIG = """
current-context: smoke
contexts: [{name: smoke, context: {cluster: smoke, user: smoke}}]
users: [{name: smoke, user: {token: smoke}}]
clusters: [{name: smoke, cluster: {server: "http://127.0.0.1:PORT"}}]
"""


class OnePoolApi(BaseHTTPRequestHandler):
    """The API of a cluster that has nothing but `POOL`."""

    def do_GET(self) -> None:
        items = [POOL] if "/ipaddresspools" in self.path else []
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"metadata": {}, "items": items}).encode())


def expect(text: str, *arguments: str) -> None:
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(output), suppress(SystemExit):
        main(list(arguments))
    assert text in output.getvalue(), f"crier {' '.join(arguments)}: {output.getvalue()}"


def try_subcommands() -> None:
    for subcommand in SUMMARIES:
        expect("needs Linux" if subcommand == "demo" else "usage:", subcommand, "--help")
    vip = ("--vip=192.0.2.10", "--peers=192.0.2.11,192.0.2.12")
    expect("path: /etc/kubernetes/crier-key", "manifest", "api-server", "--image=crier", *vip)
    expect("ExecStart=crier-speaker ", "manifest", "systemd", *vip)
    with ThreadingHTTPServer(("127.0.0.1", 0), OnePoolApi) as api, tempfile.TemporaryDirectory() as scratch:
        threading.Thread(target=api.serve_forever, daemon=True).start()
        kubeconfig, manifest = Path(scratch, "config"), Path(scratch, "pool.json")
        kubeconfig.write_text(KUBECONFIG.replace("PORT", str(api.server_port)))
        manifest.write_text(json.dumps(POOL))
        expect("checked: 1, errors: 0", "check", str(manifest))
        for subcommand in ("pools", "status"):
            expect("office", subcommand, f"--kubeconfig={kubeconfig}")
        api.shutdown()


if __name__ == "__main__":
    try_subcommands()
