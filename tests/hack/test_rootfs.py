"""Tests the steps of hack/rootfs.py that need no package index.  tests/e2e/image checks the result."""

from __future__ import annotations

import ast
import hashlib
import json
from pathlib import Path

import pytest

from tests.docs.blocks import CHECKOUT, import_hack

rootfs = import_hack("rootfs")
conda = import_hack("conda")


@pytest.mark.parametrize("directory", ["/home/a/crier", "/srv/build"])
def test_the_image_does_not_depend_on_the_directory_of_the_build(directory: str, tmp_path: Path) -> None:
    """pip writes the path of its Python into the packages' scripts, and the scripts' hashes into RECORD."""
    site = tmp_path / rootfs.SITE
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
    rootfs.prune(tmp_path)
    assert (site / "idna-3.20.dist-info/RECORD").read_text(encoding="utf-8") == (
        "idna-3.20.dist-info/RECORD,,\nidna/core.py,sha256=47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU,0\n"
    )
    assert not [file for file in site.rglob("*") if file.is_file() and directory in file.read_text()]


@pytest.mark.parametrize("umask", [0o000, 0o027, 0o077])
def test_the_modes_do_not_depend_on_the_umask(umask: int, tmp_path: Path) -> None:
    (tmp_path / "usr").mkdir()
    for name, mode in {"usr/module.py": 0o666, "usr/program": 0o777, "usr": 0o2777, ".": 0o777}.items():
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode & ~umask)
    rootfs.finish(tmp_path)
    expected = {"usr/module.py": 0o644, "usr/program": 0o755, "usr": 0o755, ".": 0o755, "tmp": 0o1777}
    assert {name: (tmp_path / name).stat().st_mode & 0o7777 for name in expected} == expected


@pytest.mark.parametrize("name", ["rootfs", "conda", "sbom"])
def test_the_python_of_the_dockerfile_can_parse_the_scripts(name):
    ast.parse((CHECKOUT / "hack" / f"{name}.py").read_bytes(), feature_version=(3, 13))


def test_each_architecture_has_a_pinned_python_of_the_projects_series():
    assert (CHECKOUT / ".python-version").read_text().split() == [rootfs.PYTHON]
    pins = json.loads(conda.PINS.read_bytes())
    assert pins.keys() == rootfs.MACHINES.keys()
    assert all(f"/python-{rootfs.PYTHON}." in "".join(urls) for urls in pins.values()), "run `make hashes`"


def test_a_download_needs_the_pinned_hash_and_is_kept(tmp_path):
    source, cache, digest = tmp_path / "python.conda", tmp_path / "cache", hashlib.sha256(b"good").hexdigest()
    with pytest.raises(SystemExit, match="cannot download"):
        conda.download(source.as_uri(), digest, cache)
    source.write_bytes(b"changed")
    with pytest.raises(SystemExit, match="does not have the SHA-256"):
        conda.download(source.as_uri(), digest, cache)
    source.write_bytes(b"good")
    conda.download(source.as_uri(), digest, cache).write_bytes(b"go")  # as after a full disk
    conda.download(source.as_uri(), digest, cache)
    source.unlink()
    assert conda.download(source.as_uri(), digest, cache).read_bytes() == b"good"
