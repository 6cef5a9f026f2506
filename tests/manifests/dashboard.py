"""Builds a program that reads a dashboard with Grafana's own types (grafana-foundation-sdk, a Go module)."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from pathlib import Path

from lab.host import gobuild

SOURCES = Path(__file__).parent / "grafana"


def program(progress: Callable[[str], None]) -> Path:
    """Build the program on first use, and return its path.  Raises NotPossible if Go is not installed."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sorted(SOURCES.iterdir()))).hexdigest()

    def build(go: str, scratch: Path) -> Path:
        gobuild.run_go(go, "build", "-trimpath", "-buildvcs=false", "-o", f"{scratch}/out", ".", cwd=SOURCES)
        return scratch / "out"

    result = gobuild.cache_directory("tools") / f"dashboard-{digest[:16]}"
    return gobuild.build_once(result, "a reader of Grafana's dashboards", build, progress)
