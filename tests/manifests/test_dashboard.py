"""Checks the dashboard with the types in Grafana's Go module (grafana-foundation-sdk).

Grafana does not run.  `dashboard_reader` is a program that decodes a dashboard with these types.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

from lab.kube.install import MANIFESTS

DASHBOARD = MANIFESTS / "chart" / "files" / "prometheus" / "dashboard.json"


def read(dashboard_reader: Path, document: dict[str, Any], directory: Path) -> str:
    """Return the errors that Grafana's types find in a dashboard."""
    file = directory / "dashboard.json"
    file.write_text(json.dumps(document), encoding="utf-8")
    done = subprocess.run([dashboard_reader, file], capture_output=True, text=True, timeout=60, check=False)
    return done.stdout


def test_grafanas_types_accept_the_dashboard(dashboard_reader: Path, tmp_path: Path) -> None:
    document = json.loads(DASHBOARD.read_text(encoding="utf-8"))
    assert read(dashboard_reader, document, tmp_path) == ""
    # The check does reach the options and queries of each panel: it finds an unknown field there.
    for panel in document["panels"]:
        for place in (panel.get("options"), *panel.get("targets", ())):
            if place is None:
                continue
            place["bogus"] = 1
            assert "unexpected field 'bogus'" in read(dashboard_reader, document, tmp_path), panel["title"]
            del place["bogus"]
