"""The version of each commit, and how the programs print it.

`version.RELEASE` is the next release's number, with ".dev" until it is released.  A development version adds
the commit's time and hash, which `development_version` takes as "UNIX_TIME HASH".
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest
from packaging.version import Version

import allocator.__main__
import bgp_lite
import crier
import crier_cli.main
import memberlist
import speaker.__main__
from crier import version

CHECKOUT = Path(__file__).parents[2]
RELEASED = Version("0.1.0")


def test_later_commits_have_higher_versions() -> None:
    commits = ("1798076434 95e721b98fbd", "1798114892 706693a0fbe9", "1798114892 8dd2c22eaaaa")
    versions = [Version(version.development_version(commit)) for commit in commits]
    assert RELEASED < versions[0] < versions[1]
    assert len(set(versions)) == len(commits)  # although the last two are from the same second


def test_versions_are_sorted_as_pip_does() -> None:
    versions = ["0.1.0", "0.2.0.dev1+gb", "0.2.0.dev2+ga", "0.2.0", "0.10.0.dev1", "0.10.0"]
    assert sorted(versions, key=Version) == versions
    # Other texts, such as MetalLB's version, come first.
    assert sorted(["v0.16.1", *versions[::-1], ""], key=version.sort_key) == ["", "v0.16.1", *versions]


def test_a_release_has_its_number(monkeypatch: pytest.MonkeyPatch) -> None:
    before = Version(version.development_version("1798114892 706693a0fbe9"))
    monkeypatch.setattr(version, "RELEASE", version.RELEASE.removesuffix(".dev"))
    assert before < Version(version.version.__wrapped__())  # `__wrapped__` bypasses the cache


def test_an_archive_knows_its_commit(tmp_path: Path) -> None:
    archive = ["git", "-C", str(CHECKOUT), "archive", "HEAD", "crier"]
    git = subprocess.run(archive, capture_output=True, check=False)
    if git.returncode:
        pytest.skip("this is no clone")
    subprocess.run(["tar", "-x", "-C", tmp_path], input=git.stdout, check=True)
    command = [sys.executable, "-c", "import crier; print(crier.__version__)"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.strip() == crier.__version__


@pytest.mark.parametrize(
    ("main", "flags"),
    [
        (crier_cli.main.main, ["--version"]),
        (allocator.__main__.main, ["--version"]),
        (speaker.__main__.main, ["--version"]),
        (speaker.__main__.main, ["--vip=192.0.2.1", "--version"]),
    ],
)
def test_every_program_prints_it(
    main: Callable[[], int | None],
    flags: list[str],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(sys, "argv", ["program", *flags])
    with pytest.raises(SystemExit) as end:
        sys.exit(main())
    assert not end.value.code
    assert capsys.readouterr().out == f"{crier.__version__}\n"


def test_all_files_name_the_same_release() -> None:
    """`make release` writes the complete version into them."""
    number = version.RELEASE.removesuffix(".dev")
    for file, line in (
        ("manifests/base/kustomization.yaml", f"newTag: {number}"),
        ("manifests/chart/Chart.yaml", f"version: {number}"),
        ("manifests/chart/Chart.yaml", f"appVersion: {number}"),
        ("CHANGELOG.md", f"## {number}"),
    ):
        assert line in (CHECKOUT / file).read_text(encoding="utf-8"), file
    for library in (bgp_lite, memberlist):
        assert Version(library.__version__).base_version == number


@pytest.mark.parametrize("library", [bgp_lite, memberlist])
def test_the_libraries_print_theirs(library: ModuleType, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as end:
        import_module(f"{library.__name__}.__main__").main(["--version"])
    assert not end.value.code
    assert capsys.readouterr().out == f"{library.__version__}\n"
