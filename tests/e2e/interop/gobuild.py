"""Builds a gossip member in Go, which uses hashicorp/memberlist, if a test needs it.

The program is kept in a cache directory.  It is built again if its sources or the compiler have changed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import Final

from lab.host import gobuild

SOURCES: Final = Path(__file__).with_name("go_peer")
MODULE_FILES: Final = {"0.5.1": "go.mod", "0.6.0": "v0.6.0.mod"}
"""The tested versions of hashicorp/memberlist, each with its Go module file."""


def cache_directory() -> Path:
    """Return the directory of built and fetched peers, `$XDG_CACHE_HOME/crier/peers`."""
    directory = gobuild.cache_directory("peers")
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def go_peer(version: str, progress: Callable[[str], None] = lambda line: None) -> Path:
    """Return the program for one version of the library, and build it if it is not in the cache.

    Raises NotPossible if there is no Go compiler, and LabError if it fails.
    """
    compiler = gobuild.run_go(
        gobuild.find_go("the real memberlist peers are built from source"), "version", cwd=SOURCES
    )
    program = cache_directory() / f"memberlist-{version}-{_fingerprint(compiler)}"

    def build(go: str, scratch: Path) -> Path:
        output = scratch / program.name
        gobuild.run_go(
            *(go, "build", "-trimpath", "-buildvcs=false", f"-modfile={MODULE_FILES[version]}"),
            *("-o", str(output), "."),
            cwd=SOURCES,
        )
        return output

    return gobuild.build_once(program, f"a peer with hashicorp/memberlist {version}", build, progress)


def go_peers(progress: Callable[[str], None]) -> dict[str, Path]:
    """Return the peers of all versions.  Raises LabError."""
    return {version: go_peer(version, progress) for version in MODULE_FILES}


def _fingerprint(compiler: str) -> str:
    digest = hashlib.sha256(compiler.encode())
    for source in sorted(SOURCES.iterdir()):
        if source.suffix in {".go", ".mod", ".sum"}:
            digest.update(f"{source.name}\0".encode() + source.read_bytes())
    return digest.hexdigest()[:16]
