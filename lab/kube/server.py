"""Runs a real etcd and kube-apiserver, for tests that need more than the lab's own API server."""

from __future__ import annotations

import datetime
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from lab.errors import LabError
from lab.host.gobuild import clean_environment
from lab.kube.build import KubePrograms
from lab.kube.pki import Keys, make_keys
from lab.kubeconfig import write_kubeconfig
from lab.rest import Rest, RestError

START_TIMEOUT: Final = 240.0
"""Longest time in seconds until the server must be ready.  On an idle machine it needs three seconds."""
STOP_TIMEOUT: Final = 10.0
POLL: Final = 0.05
KUBECTL_TIMEOUT: Final = 120.0
TOKEN_SECONDS: Final = 24 * 3600
SERVICE_RANGES: Final = "10.96.0.0/16,fd00:c71e:96::/112"
ATTEMPTS: Final = 3
"""Number of attempts to start the server on a free port, because another process may take the port first."""

_ETCD_CLIENTS: Final = "unix://etcd.sock:0"
_ETCD_PEERS: Final = "unix://peer.sock:0"
# Mounts a file system in memory for etcd's files.  It disappears when etcd ends.
_IN_MEMORY: Final = 'mount -t tmpfs -o size=4g,mode=700 lab "$1" && shift && exec "$@"'

AUDIT_POLICY: Final = """{
  "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
  "rules": [{"level": "Metadata"}]
}
"""


@dataclass(frozen=True, slots=True)
class ServerPlace:
    """Directory and address of an API server."""

    directory: Path
    """Directory for keys, sockets and logs.  Only this user can read it."""
    address: str
    port: int
    also: tuple[str, ...] = ()
    """Further addresses at which clients reach the server, because a forwarder listens there."""

    @property
    def url(self) -> str:
        return _url(self.address, self.port)


def etcd_command(programs: KubePrograms, directory: Path) -> list[str]:
    """Return the command line of etcd: a single member that listens only on a Unix socket."""
    data = directory / "etcd"
    data.mkdir(mode=0o700, exist_ok=True)
    command = [
        *("env", "-C", str(directory), str(programs.etcd), "--name", "lab", "--data-dir", str(data)),
        *("--listen-client-urls", _ETCD_CLIENTS, "--advertise-client-urls", _ETCD_CLIENTS),
        *("--listen-peer-urls", _ETCD_PEERS, "--initial-advertise-peer-urls", _ETCD_PEERS),
        *("--initial-cluster", f"lab={_ETCD_PEERS}", "--unsafe-no-fsync"),
        f"--quota-backend-bytes={3 * 1024**3}",
        *("--heartbeat-interval=20", "--election-timeout=100"),  # ms; a single member waits for it, too
        *("--logger", "zap", "--log-level", "warn"),
    ]
    if os.geteuid() != 0:
        return command
    mount = ["unshare", "--mount", "--propagation", "private", "sh", "-c", _IN_MEMORY, "sh", str(data)]
    return [*mount, *command]


def apiserver_command(
    programs: KubePrograms, place: ServerPlace, keys: Keys, *, audit: bool = False
) -> list[str]:
    """Return the command line of kube-apiserver, with RBAC.

    Admission of `ServiceAccount` is off.  It would refuse all pods, because no controller in the lab creates
    the default service accounts.  `OwnerReferencesPermissionEnforcement` is on, as in OpenShift.  `audit`:
    write a line for each request to `audit.log`.
    """
    flags = {
        "etcd-servers": _ETCD_CLIENTS,
        "bind-address": place.address,
        "advertise-address": place.address,
        "secure-port": str(place.port),
        "tls-cert-file": str(keys.certificate),
        "tls-private-key-file": str(keys.key),
        "client-ca-file": str(keys.authority),
        "token-auth-file": str(keys.tokens),
        "service-account-issuer": "https://kubernetes.default.svc",
        "service-account-signing-key-file": str(keys.account_key),
        "service-account-key-file": str(keys.account_key),
        "service-cluster-ip-range": SERVICE_RANGES,
        "authorization-mode": "RBAC",
        "disable-admission-plugins": "ServiceAccount",
        "enable-admission-plugins": "OwnerReferencesPermissionEnforcement",
        "endpoint-reconciler-type": "none",
        "allow-privileged": "true",
        "profiling": "false",
    }
    if audit:
        policy = place.directory / "audit-policy.json"
        policy.write_text(AUDIT_POLICY, encoding="utf-8")
        flags |= {"audit-policy-file": str(policy), "audit-log-path": str(place.directory / "audit.log")}
    listed = [f"--{name}={value}" for name, value in flags.items()]
    return ["env", "-C", str(place.directory), str(programs.apiserver), *listed]


@dataclass(frozen=True, slots=True)
class Kube:
    """A running API server.  All methods use it as administrator."""

    url: str
    """URL of the server for this process."""
    directory: Path
    programs: KubePrograms
    keys: Keys
    kubeconfig: Path = field(init=False)
    """The administrator's kubeconfig."""

    def __post_init__(self) -> None:
        object.__setattr__(
            self, "kubeconfig", self.write_kubeconfig("admin.kubeconfig", self.keys.admin_token)
        )

    @property
    def rest(self) -> Rest:
        return Rest.from_kubeconfig(self.kubeconfig)

    def write_kubeconfig(self, name: str, token: str, *, url: str | None = None) -> Path:
        authority = self.keys.authority.read_bytes()
        return write_kubeconfig(self.directory / name, url or self.url, token=token, authority=authority)

    def kubectl(self, *arguments: str, stdin: str = "", check: bool = True) -> str:
        """Run kubectl as administrator, and return its output.

        Raises LabError if `check` is True and kubectl fails.
        """
        command = [str(self.programs.kubectl), f"--kubeconfig={self.kubeconfig}", *arguments]
        # kubectl caches discovery by host and port, and ports are reused, so each server gets its own HOME
        environment = clean_environment(self.directory)
        try:
            done = subprocess.run(
                command, input=stdin, capture_output=True, text=True, check=False, env=environment,
                timeout=KUBECTL_TIMEOUT,
            )  # fmt: skip
        except subprocess.TimeoutExpired:
            raise LabError(
                f"`kubectl {' '.join(arguments)}` took longer than {KUBECTL_TIMEOUT:g} s"
            ) from None
        if check and done.returncode != 0:
            raise LabError(f"`kubectl {' '.join(arguments)}` failed: {done.stderr.strip()}")
        return done.stdout if check else done.stdout + done.stderr

    def token(self, namespace: str, account: str, pod: str = "") -> str:
        """Return a token of a service account.  It is valid for a day.

        `pod`: name of the account's pod for which a kubelet would request it.  Then it names the node, too.
        """
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        body: dict[str, Any] = {
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenRequest",
            "metadata": {},
            "spec": {"expirationSeconds": TOKEN_SECONDS},
        }
        if pod:
            found = self.rest.request("GET", f"/api/v1/namespaces/{namespace}/pods/{pod}")
            reference = {"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": found["metadata"]["uid"]}
            body["spec"]["boundObjectRef"] = reference
        return str(self.rest.create(path, body)["status"]["token"])

    def kubeconfig_of(self, namespace: str, account: str, *, pod: str = "", url: str | None = None) -> Path:
        """Write a kubeconfig for a service account, and return its path.

        Args:
            pod: see `token`.
            url: URL of the server for the programs of the account.  If None, the URL that this process uses.
        """
        name = f"{namespace}-{pod or account}.kubeconfig"
        return self.write_kubeconfig(name, self.token(namespace, account, pod), url=url)


def wait_until_ready(rest: Rest, alive: Callable[[], bool], timeout: float = START_TIMEOUT) -> None:
    """Wait until the API server responds to requests.  Raises LabError if it ends or needs too long."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            rest.request("GET", "/readyz")
            rest.request("GET", "/api/v1/namespaces/default")
        except RestError as problem:
            if not alive():
                raise LabError("it ended before it was ready") from None
            if time.monotonic() > deadline:
                raise LabError(f"it was not ready within {timeout:g} s: {problem}") from None
            time.sleep(POLL)
        else:
            return


@contextmanager
def start_kube(programs: KubePrograms, *, audit: bool = False) -> Iterator[Kube]:
    """Run a new API server on loopback until the end of the `with` block.

    Call it from the main thread, because the kernel kills the processes when the calling thread ends.

    Raises:
        LabError: the server did not start.  The text has the end of its log.
    """
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="crier-kube-")))
        _spawn(stack, "etcd", etcd_command(programs, directory), directory)
        for attempt in range(1, ATTEMPTS + 1):
            place = ServerPlace(directory, "127.0.0.1", _free_port())
            keys = make_keys(directory, [place.address], datetime.datetime.now(datetime.UTC))
            server = ExitStack()
            process = _spawn(
                server, "kube-apiserver", apiserver_command(programs, place, keys, audit=audit), directory
            )
            kube = Kube(place.url, directory, programs, keys)
            try:
                wait_until_ready(kube.rest, partial(_alive, process))
            except LabError as problem:
                server.close()
                log = _tail(directory / "kube-apiserver.log")
                if "address already in use" in log and attempt < ATTEMPTS:
                    continue
                output = "\n".join([f"kube-apiserver: {problem}", log, _tail(directory / "etcd.log", 5)])
                raise LabError(output) from None
            stack.enter_context(server)
            break
        yield kube


def _spawn(stack: ExitStack, name: str, command: Sequence[str], directory: Path) -> subprocess.Popen[bytes]:
    with (directory / f"{name}.log").open("wb") as log:
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", "--", *command],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env=clean_environment(directory),
            start_new_session=True,  # only the caller gets Ctrl-C, and then ends this process
        )
    stack.callback(_stop, process)
    return process


def _stop(process: subprocess.Popen[bytes]) -> None:
    # Kill it, because there is nothing to save, and on SIGTERM the API server would wait for all watches to
    # end.
    process.send_signal(signal.SIGKILL)
    process.wait(STOP_TIMEOUT)


def _alive(process: subprocess.Popen[bytes]) -> bool:
    return process.poll() is None


def _free_port() -> int:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        port: int = sock.getsockname()[1]
    return port


def _tail(log: Path, lines: int = 15) -> str:
    return "\n".join(log.read_text(encoding="utf-8", errors="replace").splitlines()[-lines:])


def _url(address: str, port: int) -> str:
    return f"https://[{address}]:{port}" if ":" in address else f"https://{address}:{port}"
