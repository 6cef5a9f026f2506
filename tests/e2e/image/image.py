"""Makes the file system of the image with hack/rootfs.py.  Downloads stay in the user's cache."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from lab.errors import LabError
from lab.host import gobuild
from tests.tools.places import alone_in

CHECKOUT = Path(__file__).parents[3]


def make_base(progress: Callable[[str], None]) -> None:
    """Download the packages of the image.  Raises LabError."""
    if "CRIER_IMAGE" not in os.environ:
        cache = gobuild.cache_directory("image")
        if not cache.exists():
            progress("downloading the packages of the image: only once, a minute")
        _rootfs("--cache", str(cache))


def make(root: Path) -> Path:
    """Make the file system in `root`, and return its directory.

    If CRIER_IMAGE is set, return that directory instead.  It has an image that the Dockerfile built.
    """
    if given := os.environ.get("CRIER_IMAGE"):
        return Path(given)
    _rootfs("--cache", str(gobuild.cache_directory("image")), str(root))
    return root


def make_for(architecture: str, root: Path) -> None:
    """Make the file system for `amd64` or `arm64` in `root`."""
    _rootfs("--cache", str(gobuild.cache_directory("image")), "--arch", architecture, str(root))


def _rootfs(*arguments: str) -> None:
    command = [sys.executable, str(CHECKOUT / "hack" / "rootfs.py"), *arguments]
    with alone_in(gobuild.cache_directory("image")):
        done = subprocess.run(command, capture_output=True, text=True, timeout=gobuild.BUILD_TIMEOUT)
    if done.returncode != 0:
        raise LabError(f"hack/rootfs.py failed: {done.stderr[-2000:]}")
