"""Builds MetalLB's controller and speaker.  A cluster in the lab can run them instead of Crier's.

They have the same flags, environment variables and kinds (`ClusterSettings.programs`).  The webhook is off,
because it would need a certificate and a Service.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from lab.cluster import Programs
from lab.host import gobuild

VERSIONS: Final = ("0.16.1", "0.16.2")
"""Versions with differences that matter to Crier.  0.16.2 derives another gossip key from the same secret."""
VERSION: Final = VERSIONS[-1]
"""The version that is built if the caller names none."""
OLD_VERSIONS: Final = ("0.13.12", "0.14.9")
"""Versions that are only tested as the start of a migration.  Their programs need their own CRDs."""
MODULE: Final = "go.universe.tf/metallb"
PROGRAMS: Final = ("controller", "speaker")


def cache_directory(version: str = VERSION) -> Path:
    """Return the directory of the built programs."""
    return gobuild.cache_directory("peers") / f"metallb-{version}"


def programs(progress: Callable[[str], None], version: str = VERSION) -> Programs:
    """Return the command lines of MetalLB's programs.  Build the programs if they are missing.

    Raises:
        NotPossible: the programs are missing, and Go is not installed.
        LabError: the build failed.  The text has the errors of the compiler.
    """
    build = partial(_build, version)
    directory = gobuild.build_once(cache_directory(version), f"MetalLB {version}", build, progress)
    return Programs(
        controller=(str(directory / "controller"), "--webhook-mode=disabled"),
        speaker=(str(directory / "speaker"),),
    )


def _build(version: str, go: str, scratch: Path) -> Path:
    built = scratch / "bin"
    gobuild.run_go(
        go, "install", *(f"{MODULE}/{name}@v{version}" for name in PROGRAMS), cwd=scratch, GOBIN=str(built)
    )
    return built
