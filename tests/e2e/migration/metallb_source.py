"""Finds MetalLB's own manifests and chart."""

from __future__ import annotations

import json
from pathlib import Path

from lab.comparison import metallb
from lab.host import gobuild


def source(version: str) -> Path:
    """Return the directory with MetalLB's manifests and chart, from its Go module."""
    go = gobuild.find_go("MetalLB's manifests come with its Go module")
    module = f"{metallb.MODULE}@v{version}"
    return Path(json.loads(gobuild.run_go(go, "mod", "download", "-json", module, cwd=Path("/")))["Dir"])
