"""Builds Go programs that the lab runs, such as kube-apiserver and MetalLB, and caches them."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from lab.errors import LabError, NotPossible

BUILD_TIMEOUT: Final = 3600.0
"""Longest time in seconds for a build.

Kubernetes needs five minutes on two idle cores, much more on busy ones.
"""
GO_PLACES: Final = ("/usr/local/go/bin",)
"""Directories in which to look for Go if it is not on PATH, because Go's installer does not change PATH."""
RUNTIME_VARIABLES: Final = ("GOGC", "GOMAXPROCS")
"""The settings of Go's runtime that the lab passes on to its programs."""

Progress = Callable[[str], None]


def cache_directory(kind: str) -> Path:
    """Return the directory `$XDG_CACHE_HOME/crier/KIND`, which keeps built programs."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "crier", kind)


def search_path() -> str:
    """Return PATH with the directory before it into which hack/setup.sh downloads programs."""
    return f"{cache_directory('programs') / 'bin'}{os.pathsep}{os.environ.get('PATH', os.defpath)}"


def clean_environment(home: Path) -> dict[str, str]:
    """Return the environment for a Go program such as kubectl, without the user's proxy and kubeconfig."""
    runtime = {name: os.environ[name] for name in RUNTIME_VARIABLES if name in os.environ}
    return {"PATH": os.environ.get("PATH", os.defpath), "HOME": str(home), **runtime}


def find_go(purpose: str) -> str:
    """Return the path of `go`.

    If it is not installed, raise NotPossible with a message that begins with `purpose`.
    """
    for place in (None, *GO_PLACES):
        if (go := shutil.which("go", path=place)) is not None:
            return go
    raise NotPossible(f"{purpose}, and there is no `go`: install a current Go (https://go.dev/dl)")


def run_go(go: str, *arguments: str, cwd: Path, **environment: str) -> str:
    """Run Go with low priority, and return its output.  Raises LabError with the end of its error output."""
    nice = ["nice", "-n", "10"] if shutil.which("nice") else []
    # No debugging information and fewer garbage collections make a build faster, and the program no slower.
    # -p runs one compiler for each core, whatever GOMAXPROCS says.  The caller's flags override these.
    cores = len(os.sched_getaffinity(0))
    flags = f"-trimpath -gcflags=all=-dwarf=false -ldflags=-w -p={cores} {os.environ.get('GOFLAGS', '')}"
    ours = {"GOWORK": "off", "GOFLAGS": flags.strip(), "GOGC": "400", "GOMEMLIMIT": "1500MiB"}
    try:
        done = subprocess.run(
            [*nice, go, *arguments], cwd=cwd, env={**os.environ, **ours, **environment},
            capture_output=True, text=True, check=False, timeout=BUILD_TIMEOUT,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        raise LabError(f"`go {arguments[0]}` took longer than {BUILD_TIMEOUT:g} s") from None
    if done.returncode != 0:
        raise LabError(f"`go {arguments[0]}` failed: {done.stderr.strip()[-2000:]}")
    return done.stdout


def build_once(result: Path, what: str, build: Callable[[str, Path], Path], progress: Progress) -> Path:
    """Return `result`, a file or directory.  If it is missing, build it from Go source first.

    `build` gets the path of `go` and an empty directory.  It returns the path of the file or directory that
    it made. Raises NotPossible if Go is not installed, and LabError if the build fails.
    """
    if result.exists():
        return result
    go = find_go(f"{what} is built from source")
    return make_once(result, what, lambda scratch: build(go, scratch), progress)


def make_once(result: Path, what: str, make: Callable[[Path], Path], progress: Progress) -> Path:
    """Return `result`, a file or directory.  If it is missing, make it first.

    `make` gets an empty directory, and returns the path of the file or directory that it made there.  This is
    then renamed to `result`, so `result` is always complete.  If two processes need it, the second one waits.
    """
    result.parent.mkdir(parents=True, exist_ok=True)
    with result.with_name(f"{result.name}.lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            progress(f"waiting for another process that builds {what}")
            fcntl.flock(lock, fcntl.LOCK_EX)
        if not result.exists():
            progress(f"building {what}: only once, it is kept in {result.parent}")
            with tempfile.TemporaryDirectory(prefix=".build-", dir=result.parent) as scratch:
                make(Path(scratch)).rename(result)
    return result
