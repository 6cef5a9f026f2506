"""Tests `prune` of hack/rootfs.py, which deletes unneeded files from the root of the container image."""

from __future__ import annotations

import runpy
from pathlib import Path

import pytest

HACK = Path(__file__).parents[2] / "hack"
SITE = "usr/lib/python3/dist-packages"


@pytest.mark.parametrize("directory", ["/home/a/crier", "/srv/build"])
def test_the_image_does_not_depend_on_the_directory_of_the_build(directory: str, tmp_path: Path) -> None:
    """pip writes the path of its Python into the packages' scripts, and the scripts' hashes into RECORD."""
    site = tmp_path / SITE
    files = {
        "bin/idna": f"#!{directory}/.venv/bin/python\n",
        "idna/core.py": "",
        "idna-3.20.dist-info/RECORD": (
            f"../../bin/idna,sha256={hash(directory)},226\n"
            "idna-3.20.dist-info/RECORD,,\n"
            "idna/core.py,sha256=47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU,0\n"
        ),
    }
    for name, text in files.items():
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_text(text, encoding="utf-8")
    runpy.run_path(str(HACK / "rootfs.py"))["prune"](tmp_path)
    assert (site / "idna-3.20.dist-info/RECORD").read_text(encoding="utf-8") == (
        "idna-3.20.dist-info/RECORD,,\nidna/core.py,sha256=47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU,0\n"
    )
    assert not [file for file in site.rglob("*") if file.is_file() and directory in file.read_text()]


def test_no_link_to_the_removed_settings_of_python_stays(tmp_path: Path) -> None:
    link = tmp_path / "usr/lib/python3.14/sitecustomize.py"
    link.parent.mkdir(parents=True)
    link.symlink_to("../../../etc/python3.14/sitecustomize.py")
    runpy.run_path(str(HACK / "rootfs.py"))["prune"](tmp_path)
    assert not link.is_symlink()


@pytest.mark.parametrize("umask", [0o000, 0o027, 0o077])
def test_the_modes_do_not_depend_on_the_umask(umask: int, tmp_path: Path) -> None:
    (tmp_path / "usr").mkdir()
    for name, mode in {"usr/module.py": 0o666, "usr/program": 0o777, "usr": 0o2777, ".": 0o777}.items():
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode & ~umask)
    runpy.run_path(str(HACK / "rootfs.py"))["finish"](tmp_path)
    expected = {"usr/module.py": 0o644, "usr/program": 0o755, "usr": 0o755, ".": 0o755, "tmp": 0o1777}
    assert {name: (tmp_path / name).stat().st_mode & 0o7777 for name in expected} == expected
