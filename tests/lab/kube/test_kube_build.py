"""Tests how the programs of a real API server are found or built; a script stands in for the Go compiler.

`programs(report_progress)` returns the paths of etcd, kube-apiserver, kubectl and, if there is one,
kube-proxy.  Without an installed server, it builds all but etcd (`BUILT`) into `cache_directory()`.
The script logs each build to the file `calls`, copies go.mod to `calls.mod`, and writes each package's name
as its program.  `NotPossible` means that the machine lacks something, and a plain `LabError` a failed build.
"""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from lab.errors import LabError, NotPossible
from lab.host import gobuild
from lab.kube import build
from lab.kube.build import BUILT, KubePrograms, cache_directory, linker_flags, programs, render_go_mod

COMPILER = """#!/bin/sh
# `go build ... -o DIRECTORY/ PACKAGE...`, with go.mod in the working directory
[ "$1" = mod ] && {{ {fetch}; exit; }}
echo "$@" >>"$CALLS"
cp go.mod "$CALLS.mod"
{fail}
while [ "$1" != -o ]; do shift; done
out=$2; shift 2; mkdir -p "$out"
for package; do echo "$package" >"$out/${{package##*/}}"; chmod +x "$out/${{package##*/}}"; done
"""


def executable(path: Path, text: str = "#!/bin/sh\n") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)
    return path


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a directory that simulates a machine without programs: `bin` and the cache are empty."""
    found = build._find

    def find(name: str) -> Path | None:
        program = found(name)
        return program if program is not None and program.is_relative_to(tmp_path) else None

    for tool in ("sh", "cp", "mkdir", "chmod", "nice", "env"):
        real = next(Path(p, tool) for p in ("/usr/bin", "/bin") if Path(p, tool).exists())
        (tmp_path / "bin").mkdir(exist_ok=True)
        (tmp_path / "bin" / tool).symlink_to(real)
    monkeypatch.setattr(build, "_find", find)
    monkeypatch.setenv("PATH", str(tmp_path / "bin"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("CALLS", str(tmp_path / "calls"))
    monkeypatch.delenv("KUBEBUILDER_ASSETS", raising=False)
    monkeypatch.setattr(gobuild, "GO_PLACES", ())  # where `go` is searched for besides PATH
    return tmp_path


@pytest.fixture
def go(machine: Path) -> Callable[..., Path]:
    """Return a function that installs `go`.  A build runs the shell code `fail`, and `go mod` `fetch`."""

    def put(fail: str = "", fetch: str = "true") -> Path:
        return executable(machine / "bin" / "go", COMPILER.format(fail=fail, fetch=fetch))

    return put


def test_go_mod_replaces_each_staging_module_by_its_published_version() -> None:
    text = render_go_mod("1.34.4")
    assert "require k8s.io/kubernetes v1.34.4\n" in text
    assert "\tk8s.io/apiserver => k8s.io/apiserver v0.34.4\n" in text
    assert text.count(" => ") == len(build.STAGING) == len(set(build.STAGING)) == 33  # k8s.io/api etc.
    assert "gitVersion=v1.34.4" in linker_flags("1.34.4")


def test_without_etcd_the_error_names_the_package(machine: Path) -> None:
    with pytest.raises(NotPossible, match="Debian package etcd-server"):
        programs(print)


def test_without_server_and_compiler_the_error_says_how_to_get_them(machine: Path) -> None:
    executable(machine / "bin" / "etcd")
    with pytest.raises(NotPossible, match=r"none is in KUBEBUILDER_ASSETS or on PATH.*https://go\.dev/dl"):
        programs(print)


def test_programs_of_the_kubernetes_test_tools_are_used(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assets = machine / "assets"
    for name in ("etcd", "kube-apiserver", "kubectl"):
        executable(assets / name)
    executable(machine / "bin" / "etcd")
    monkeypatch.setenv("KUBEBUILDER_ASSETS", str(assets))
    assert programs(print) == KubePrograms(
        assets / "etcd", assets / "kube-apiserver", assets / "kubectl", None
    )


def test_kube_proxy_is_found_beside_a_server_on_path(machine: Path) -> None:
    for name in ("etcd", *BUILT):
        executable(machine / "bin" / name)
    assert programs(print).proxy == machine / "bin" / "kube-proxy"


def test_a_server_without_kubectl_is_not_enough(machine: Path) -> None:
    executable(machine / "bin" / "etcd")
    executable(machine / "bin" / "kube-apiserver")
    with pytest.raises(NotPossible, match="no kubectl"):
        programs(print)


def test_the_programs_are_built_once(machine: Path, go: Callable[..., Path]) -> None:
    executable(machine / "bin" / "etcd")
    go()
    messages: list[str] = []
    first = programs(messages.append)
    assert first.apiserver.parent == cache_directory()
    assert first.apiserver.read_text() == "k8s.io/kubernetes/cmd/kube-apiserver\n"
    assert len(messages) == 1
    assert "once" in messages[0]  # the user learns that only this run has to wait
    assert (machine / "calls.mod").read_text() == render_go_mod()
    assert programs(messages.append) == first
    assert len(messages) == 1
    assert len((machine / "calls").read_text().splitlines()) == 1
    assert {path.name for path in cache_directory().parent.iterdir()} == {
        cache_directory().name, f"{cache_directory().name}.lock"
    }  # fmt: skip


def test_the_newest_version_is_built_although_another_is_installed(
    machine: Path, go: Callable[..., Path]
) -> None:
    executable(machine / "bin" / "kube-apiserver")
    go()
    directory = build.build_newest(print)  # a second version, newer than that of `programs`
    assert {path.name for path in directory.iterdir()} == {*BUILT, "kube-controller-manager"}
    assert f"require k8s.io/kubernetes v{build.NEWEST_VERSION}\n" in (machine / "calls.mod").read_text()
    assert directory != cache_directory()


def test_a_build_that_fails_leaves_nothing_and_is_tried_again(machine: Path, go: Callable[..., Path]) -> None:
    executable(machine / "bin" / "etcd")
    go("echo no such module >&2; exit 1")
    with pytest.raises(LabError, match="no such module"):
        programs(print)
    assert not cache_directory().exists()
    go()
    assert programs(print).kubectl.exists()


def test_without_access_to_the_source_the_build_is_not_possible(
    machine: Path, go: Callable[..., Path]
) -> None:
    executable(machine / "bin" / "etcd")
    go(fetch="echo dial tcp: no route to host >&2; false")
    with pytest.raises(NotPossible, match=r"cannot be fetched .*no route to host"):
        programs(print)


@pytest.mark.system
@pytest.mark.long
def test_the_server_reports_a_version_of_kubernetes(kube_programs: KubePrograms) -> None:
    done = subprocess.run([kube_programs.apiserver, "--version"], capture_output=True, text=True, timeout=60)
    assert done.stdout.startswith("Kubernetes v1.")
