"""Finds kube-apiserver, kube-proxy, kubectl and etcd on this machine, or builds the first three.

It searches `KUBEBUILDER_ASSETS` (the directory of the Kubernetes test tools), the downloads of hack/setup.sh,
then PATH.  If there is no kube-apiserver, it builds it from its Go module, together with kube-proxy and
kubectl.  The programs stay in `$XDG_CACHE_HOME/crier/kube`.  etcd must be installed, for example from Debian.
`build_newest` builds a second version, for `make test-long`.

The go.mod of k8s.io/kubernetes refers to directories of its own repository (its staging modules).  Other
modules do not have these directories, so the go.mod here refers to the published versions: v0.X.Y for
Kubernetes v1.X.Y.
"""

from __future__ import annotations

import hashlib
import os
import platform
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from lab.errors import LabError, NotPossible
from lab.host import gobuild
from lab.host.gobuild import run_go

VERSION: Final = "1.34.4"
"""Version of Kubernetes to build."""
NEWEST_VERSION: Final = "1.37.2"
"""The newest version of Kubernetes that is tested.  docs/reference/support-matrix.md names it, too."""
GO_VERSIONS: Final = {VERSION: "1.24.0", NEWEST_VERSION: "1.26.0"}
"""The oldest version of Go that can build each (the line `go` in its go.mod)."""
BUILT: Final = ("kube-apiserver", "kube-proxy", "kubectl")
STAGING: Final = (
    "api", "apiextensions-apiserver", "apimachinery", "apiserver", "cli-runtime", "client-go",
    "cloud-provider", "cluster-bootstrap", "code-generator", "component-base", "component-helpers",
    "controller-manager", "cri-api", "cri-client", "csi-translation-lib", "dynamic-resource-allocation",
    "endpointslice", "externaljwt", "kms", "kube-aggregator", "kube-controller-manager", "kube-proxy",
    "kube-scheduler", "kubectl", "kubelet", "metrics", "mount-utils", "pod-security-admission",
    "sample-apiserver", "sample-cli-plugin", "sample-controller", "cri-streaming", "streaming",
)  # fmt: skip
"""The staging modules of both versions, without the prefix `k8s.io/`.  Go ignores those that one lacks."""


@dataclass(frozen=True, slots=True)
class KubePrograms:
    """Paths of the programs of a real API server."""

    etcd: Path
    apiserver: Path
    kubectl: Path
    proxy: Path | None
    """Path of kube-proxy; None if kube-apiserver is installed without it."""


def render_go_mod(version: str = VERSION) -> str:
    """Return the go.mod of a module that only requires Kubernetes."""
    twin = "v0." + version.partition(".")[2]
    replaced = "".join(f"\tk8s.io/{name} => k8s.io/{name} {twin}\n" for name in STAGING)
    return (
        f"module crier.lab/kube\n\ngo {GO_VERSIONS[version]}\n\n"
        f"require k8s.io/kubernetes v{version}\n\nreplace (\n{replaced})\n"
    )


def linker_flags(version: str = VERSION) -> str:
    """Return the linker flags that set the version of the programs.  Without them it would be v0.0.0."""
    major, minor, _ = version.split(".")
    stamps = {
        "k8s.io/component-base/version.gitVersion": f"v{version}",
        "k8s.io/component-base/version.gitMajor": major,
        "k8s.io/component-base/version.gitMinor": minor,
        "k8s.io/component-base/version.gitTreeState": "clean",
        "k8s.io/client-go/pkg/version.gitVersion": f"v{version}",
        "k8s.io/client-go/pkg/version.gitMajor": major,
        "k8s.io/client-go/pkg/version.gitMinor": minor,
    }
    return " ".join(["-s", "-w", *(f"-X {name}={value}" for name, value in stamps.items())])


def cache_directory(version: str = VERSION) -> Path:
    """Return the directory for the built programs of a version.

    Its name contains a hash of everything that determines their content, except the Go compiler.
    """
    recipe = f"{render_go_mod(version)}\0{linker_flags(version)}\0{platform.machine()}"
    return gobuild.cache_directory("kube") / f"v{version}-{hashlib.sha256(recipe.encode()).hexdigest()[:12]}"


def programs(progress: Callable[[str], None]) -> KubePrograms:
    """Return the programs of a real API server.

    Build them if they are missing, and report that to `progress`.

    Raises:
        NotPossible: a program is missing and cannot be built.  The text says how to install it.
        LabError: the build failed.  The text has the errors of the compiler.
    """
    etcd = _find("etcd")
    if etcd is None:
        raise NotPossible("etcd is not installed (Debian package etcd-server)")
    apiserver = _find("kube-apiserver")
    if apiserver is not None:
        kubectl = _beside(apiserver, "kubectl")
        if kubectl is None:
            raise NotPossible(f"there is {apiserver} but no kubectl (Debian package kubernetes-client)")
        return KubePrograms(etcd, apiserver, kubectl, _beside(apiserver, "kube-proxy"))
    what = f"kube-apiserver v{VERSION} (none is in KUBEBUILDER_ASSETS or on PATH)"
    directory = gobuild.build_once(cache_directory(), what, partial(_build, VERSION, BUILT), progress)
    return KubePrograms(etcd, directory / "kube-apiserver", directory / "kubectl", directory / "kube-proxy")


def controller_manager(others: KubePrograms, progress: Callable[[str], None]) -> Path:
    """Return the kube-controller-manager beside the API server, or build one.  Raises as `programs` does."""
    name = "kube-controller-manager"
    if (installed := _beside(others.apiserver, name)) is not None:
        return installed
    directory = cache_directory().with_name(f"{cache_directory().name}-manager")
    make = partial(_build, VERSION, (name,))
    return gobuild.build_once(directory, f"{name} v{VERSION}", make, progress) / name


def build_newest(progress: Callable[[str], None]) -> Path:
    """Return a directory with the programs of `NEWEST_VERSION`, as `KUBEBUILDER_ASSETS` names one.

    Build them if they are missing, because conda-forge lags behind.  Raises as `programs` does.
    """
    make = partial(_build, NEWEST_VERSION, (*BUILT, "kube-controller-manager"))
    return gobuild.build_once(
        cache_directory(NEWEST_VERSION), f"Kubernetes v{NEWEST_VERSION}", make, progress
    )


def _find(name: str) -> Path | None:
    assets = os.environ.get("KUBEBUILDER_ASSETS")
    path = os.pathsep.join([*([assets] if assets else []), gobuild.search_path(), "/usr/sbin"])
    program = shutil.which(name, path=path)
    return Path(program) if program else None


def _beside(program: Path, name: str) -> Path | None:
    """Return a program from the directory of another one, which has the same version, or from PATH."""
    twin = program.with_name(name)
    return twin if twin.exists() else _find(name)


def _build(version: str, names: Sequence[str], go: str, scratch: Path) -> Path:
    """Build programs of Kubernetes in an empty directory, and return the directory that contains them."""
    (scratch / "go.mod").write_text(render_go_mod(version), encoding="utf-8")
    try:
        run_go(go, "mod", "download", "k8s.io/kubernetes", cwd=scratch)
    except LabError as problem:
        raise NotPossible(f"the source of kube-apiserver cannot be fetched (GOPROXY): {problem}") from None
    run_go(
        *(go, "build", "-mod=mod", "-trimpath", "-buildvcs=false", "-ldflags", linker_flags(version)),
        "-gcflags=all=-dwarf=false",  # the linker would drop the debug information anyway
        *("-o", f"{scratch / 'bin'}{os.sep}", *(f"k8s.io/kubernetes/cmd/{name}" for name in names)),
        cwd=scratch,
        CGO_ENABLED="0",  # build static programs, which need neither a C compiler nor a C library
    )
    return scratch / "bin"
