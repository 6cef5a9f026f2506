"""A kube-apiserver on loopback whose CA is an intermediate one, and which a test can restart."""

import datetime
import subprocess
from contextlib import ExitStack
from pathlib import Path

from lab.kube import server
from lab.kube.build import KubePrograms
from lab.kube.pki import make_keys
from tests.crier.kube.credentials import Certificate
from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE

USERS = ("ada", "bob")
"""Each has a token that equals the name, and no permissions."""


class RealServer(ExitStack):
    """Its directory has NAME.crt and NAME.key for each certificate."""

    def __init__(self, programs: KubePrograms, directory: Path) -> None:
        super().__init__()
        self.place = server.ServerPlace(directory, "127.0.0.1", free_port())
        keys = make_keys(directory, [], datetime.datetime.now(datetime.UTC))
        keys.tokens.write_text(keys.tokens.read_text() + "".join(f"{each},{each},{each}\n" for each in USERS))
        root = Certificate("root", is_ca=True)
        ca = Certificate("ca", root, is_ca=True)
        by_server_name = (
            Certificate("expired.test", ca, "expired.test", hours=-1),
            Certificate("cn.test", ca),
        )
        others = (Certificate("server", ca, "hidden.test"), Certificate("sibling", root, is_ca=True))
        for each in (root, ca, Certificate("carol", ca), *others, *by_server_name):
            (directory / f"{each.name}.crt").write_bytes(each.pem)
            (directory / f"{each.name}.key").write_bytes(each.key)
        keys.authority.write_bytes(ca.pem + root.pem)  # the lab's own client needs the root
        self.kube = server.Kube(self.place.url, directory, programs, keys)
        keys.authority.write_bytes(ca.pem)
        self._command = server.apiserver_command(programs, self.place, keys) + [
            f"--tls-sni-cert-key={each.name}.crt,{each.name}.key:{each.name}" for each in by_server_name
        ]

    def start(self) -> None:
        self._spawn("etcd", server.etcd_command(self.kube.programs, self.kube.directory))
        self._start_api()

    def restart(self) -> None:
        self._process.kill()
        self._process.wait(PATIENCE)
        self._start_api()

    def _start_api(self) -> None:
        self._process = self._spawn("kube-apiserver", self._command)
        server.wait_until_ready(self.kube.rest, lambda: self._process.poll() is None, 2 * PATIENCE)

    def _spawn(self, name: str, command: list[str]) -> subprocess.Popen[bytes]:
        return server._spawn(self, name, command, self.kube.directory)


def in_pod(account: Path) -> list[str]:
    """Return the prefix of a command that finds the directory `account` as its pod's service account."""
    parent = "/var/run/secrets/kubernetes.io"
    script = (
        f'mount -t tmpfs pod /var/run && mkdir -p {parent} && ln -s "$0" {parent}/serviceaccount && exec "$@"'
    )
    return ["unshare", "--mount", "sh", "-c", script, str(account)]
