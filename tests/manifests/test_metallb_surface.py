"""Tests that Crier has each flag, field, metric etc. of MetalLB's source, except for a list in `SCRIPT`."""

from __future__ import annotations

import runpy
from pathlib import Path
from typing import Any

import pytest
import yaml

from lab.comparison import metallb
from lab.kube.install import MANIFESTS

SCRIPT = MANIFESTS.parent / "hack" / "metallb_surface.py"


@pytest.fixture(scope="module")
def surface() -> dict[str, Any]:
    return runpy.run_path(str(SCRIPT))


@pytest.mark.system
@pytest.mark.parametrize("version", metallb.VERSIONS)
def test_nothing_of_metallb_is_missing_without_a_reason(surface: dict[str, Any], version: str) -> None:
    source = surface["download"](version)
    found = set(surface["find_missing"](source))
    assert found, "some differences are intended"
    assert [thing for thing in sorted(found) if not surface["is_intended"](thing)] == []


def test_new_things_are_found(surface: dict[str, Any], tmp_path: Path) -> None:
    """Invents a MetalLB source with one new thing of each kind.  Crier has `--port` and `logLevel`."""
    crd = MANIFESTS / "chart" / "files" / "crds" / "metallb.io_communities.yaml"
    theirs = yaml.safe_load(crd.read_text())
    theirs["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"][
        "colour"
    ] = {}
    go = (
        'port = flag.Int("port", 1, "")\nloud = flag.Bool("loud", os.Getenv("METALLB_LOUD"), "")\n'
        'client.Infof(svc, "tired", "")\nprometheus.GaugeOpts{Name: "yawns_total"}\n'
        'label = "metallb.io/mood"\n'
    )
    for name, text in {
        "config/crd/bases/metallb.io_communities.yaml": yaml.safe_dump(theirs),
        "config/crd/bases/metallb.io_moods.yaml": "",
        "charts/metallb/values.yaml": "speaker: {logLevel: info, loud: null}",
        "controller/main.go": "",
        "speaker/main.go": go,
        "speaker/main_test.go": 'os.Getenv("ONLY_IN_TESTS")',
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert sorted(surface["find_missing"](tmp_path)) == [
        "CRD metallb.io_moods.yaml",
        "annotation or label metallb.io/mood",
        "event tired",
        "field Community v1beta1.spec.colour",
        "flag speaker --loud",
        "metric yawns_total",
        "value speaker.loud",
        "variable METALLB_LOUD",
    ]
