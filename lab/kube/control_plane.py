"""Runs a real API server on the control plane host of a LAN."""

from __future__ import annotations

import datetime
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import trio

from lab.api.listen import listen
from lab.errors import LabError, NotPossible
from lab.host.process import Processes
from lab.kube.build import KubePrograms
from lab.kube.install import install
from lab.kube.pki import make_keys
from lab.kube.server import Kube, ServerPlace, apiserver_command, etcd_command, wait_until_ready
from lab.lan import Host

PORT: Final = 6443
PROXY_ACCOUNT: Final = "kube-proxy"
# kube-proxy must not change the kernel's limits for connection tracking, which a network namespace cannot do.
_CONNTRACK: Final = (
    *("--conntrack-max-per-core=0", "--conntrack-min=0"),
    *("--conntrack-tcp-timeout-established=0", "--conntrack-tcp-timeout-close-wait=0"),
)


@dataclass(frozen=True, slots=True)
class Plane:
    """A running control plane."""

    kube: Kube
    """The API server, with its address for programs outside of the LAN."""
    url: str
    """The API server's URL for programs on the LAN."""
    inside: Path
    """The administrator's kubeconfig for programs on the LAN."""
    proxy: Path
    """The kubeconfig of kube-proxy."""


async def start_plane(
    programs: KubePrograms,
    processes: Processes,
    host: Host,
    directory: Path,
    namespace: str,
    components: Sequence[str] = (),
) -> Plane:
    """Start etcd and kube-apiserver, and apply Crier's manifests.

    Args:
        host: host on the LAN on which the server runs.
        directory: an empty directory for the server's files.
        namespace: Kubernetes namespace of kube-proxy's service account.
        components: see `install`.

    Raises:
        LabError: the server did not start.  The text has the end of its log.
    """
    place = ServerPlace(directory, str(host.ipv4), PORT)
    addresses = [str(host.ipv4), str(host.ipv6), "127.0.0.1"]
    keys = make_keys(directory, addresses, datetime.datetime.now(datetime.UTC))
    processes.start("etcd", etcd_command(programs, directory), namespace=host.netns)
    api = processes.start("api", apiserver_command(programs, place, keys), namespace=host.netns)
    with listen("127.0.0.1", 0) as outside:
        number = outside.fileno()
        command = [sys.executable, "-m", "lab.kube.forward", "--fd", str(number)]
        command += ["--to", f"{host.ipv4}:{PORT}"]
        processes.start("api-forward", command, namespace=host.netns, pass_fds=(number,))
        kube = Kube(f"https://127.0.0.1:{outside.getsockname()[1]}", directory, programs, keys)
    try:
        await trio.to_thread.run_sync(wait_until_ready, kube.rest, partial(getattr, api, "running"))
    except LabError as problem:
        raise LabError(f"kube-apiserver: {problem}\n{api.tail()}") from None
    await trio.to_thread.run_sync(partial(install, kube, components=components, url=place.url))
    proxy = await trio.to_thread.run_sync(_admit_proxy, kube, namespace, place.url)
    inside = kube.write_kubeconfig("inside.kubeconfig", keys.admin_token, url=place.url)
    return Plane(kube, place.url, inside, proxy)


async def restart_apiserver(plane: Plane, processes: Processes, host: Host) -> None:
    """Start a kube-apiserver that has ended, with its old data.  Raises LabError if it does not get ready."""
    kube = plane.kube
    command = apiserver_command(kube.programs, ServerPlace(kube.directory, str(host.ipv4), PORT), kube.keys)
    api = processes.start("api", command, namespace=host.netns)
    await trio.to_thread.run_sync(wait_until_ready, kube.rest, partial(getattr, api, "running"))


def proxy_command(programs: KubePrograms, node: str, kubeconfig: Path, mode: str = "nftables") -> list[str]:
    """Return the command line of kube-proxy for a node.

    Raises NotPossible if kube-proxy is not installed.
    """
    if programs.proxy is None:
        raise NotPossible(f"there is {programs.apiserver} but no kube-proxy beside it or on PATH")
    return [
        *(str(programs.proxy), f"--proxy-mode={mode}", f"--kubeconfig={kubeconfig}"),
        *(f"--hostname-override={node}", *_CONNTRACK),
    ]


def _admit_proxy(kube: Kube, namespace: str, url: str) -> Path:
    """Create kube-proxy's service account with its usual role, and return its kubeconfig."""
    kube.rest.create(f"/api/v1/namespaces/{namespace}/serviceaccounts", {"metadata": {"name": PROXY_ACCOUNT}})
    binding = {
        "metadata": {"name": "crier-lab:kube-proxy"},
        "roleRef": {
            "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:node-proxier"
        },
        "subjects": [{"kind": "ServiceAccount", "name": PROXY_ACCOUNT, "namespace": namespace}],
    }  # fmt: skip
    kube.rest.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding)
    return kube.kubeconfig_of(namespace, PROXY_ACCOUNT, url=url)
