"""Tests how MetalLB's programs are found or built."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from lab.cluster import Cluster, ClusterSettings, Programs
from lab.comparison import metallb
from lab.errors import NotPossible
from lab.host.run_directory import Run
from lab.services import CATALOGUE


def test_built_programs_are_taken_from_the_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    directory = metallb.cache_directory()
    assert directory.is_relative_to(tmp_path)
    assert metallb.VERSION in directory.name
    directory.mkdir(parents=True)
    for name in metallb.PROGRAMS:
        (directory / name).touch()
    messages: list[str] = []
    programs = metallb.programs(messages.append)
    assert programs.speaker == (str(directory / "speaker"),)
    assert programs.controller == (str(directory / "controller"), "--webhook-mode=disabled")
    assert messages == []


def test_without_go_the_error_says_what_to_install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    with pytest.raises(NotPossible, match=r"MetalLB .* is built from source, and there is no `go`"):
        metallb.programs(lambda text: pytest.fail(f"it began to build: {text}"))
    assert not metallb.cache_directory().exists()


def test_a_cluster_can_run_other_programs(tmp_path: Path) -> None:
    run = Run("abcdef", tmp_path)
    run.directory.mkdir()
    programs = Programs(("/their/controller",), ("/their/speaker", "--flag"))
    cluster = Cluster(run, ClusterSettings(2, (CATALOGUE["web"],), programs=programs))
    assert cluster.programs == programs
    assert cluster.lan.nodes.keys() == {"node-1", "node-2"}
