"""Tests that bgp_lite and memberlist can be built and installed without Crier, with few dependencies."""

import importlib.metadata
import json
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from crier.version import RELEASE

CHECKOUT = Path(__file__).parents[2]
VERSION = f"{RELEASE.removesuffix('.dev')}.dev0"
"""The libraries' version in each checkout.  Only `make release` replaces it."""
LIBRARIES = {"bgp_lite": 8, "memberlist": 10}
"""The libraries, and how many packages pip may install for each, itself included."""

BUILD = "import sys; from setuptools import build_meta; getattr(build_meta, sys.argv[1])(sys.argv[2])"
IMPORT = """
import importlib, json, pkgutil, sys
top = importlib.import_module(sys.argv[1])
for found in pkgutil.walk_packages(top.__path__, top.__name__ + "."):
    if not found.name.endswith("__main__"):
        importlib.import_module(found.name)
print(json.dumps([top.__version__, sorted({name.partition(".")[0] for name in sys.modules})]))
"""


def normalized(name: str) -> str:
    return name.lower().replace("_", "-")


def with_dependencies(packages: list[str]) -> set[str]:
    """Return the names of these packages and of all that pip installs with them."""
    found: set[str] = set()
    while packages:
        requirement = Requirement(packages.pop())
        if requirement.marker is not None and not requirement.marker.evaluate({"extra": ""}):
            continue
        if (name := normalized(requirement.name)) not in found:
            found.add(name)
            packages += importlib.metadata.requires(name) or []
    return found


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_needs_only_the_packages_that_it_names(library: str) -> None:
    project = tomllib.loads((CHECKOUT / library / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    done = subprocess.run(
        [sys.executable, "-c", IMPORT, library], cwd=CHECKOUT, capture_output=True, text=True, check=True
    )
    version, modules = json.loads(done.stdout)
    assert version == VERSION
    owners = importlib.metadata.packages_distributions()
    imported = {normalized(owner) for module in modules for owner in owners.get(module, ())}
    installed = with_dependencies([*project["dependencies"]])
    # In a checkout, the library itself belongs to crier-lb.  anyio imports sniffio if it is installed.
    assert imported - {"crier-lb", "setuptools", "sniffio"} <= installed
    assert 1 + len(installed) <= LIBRARIES[library]


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.variants
def test_sdist_and_wheel_are_complete(library: str, tmp_path: Path) -> None:
    """Build the sdist, and the wheel from it, as pip does."""
    folder, name = tmp_path / library, f"crier_{library}-{VERSION}"
    ignored = shutil.ignore_patterns("__pycache__", "build", "*.egg-info")
    shutil.copytree(CHECKOUT / library, folder, ignore=ignored)
    wanted = {f"{library}/{path.relative_to(folder)}" for path in folder.rglob("*.py")}
    subprocess.run([sys.executable, "-c", BUILD, "build_sdist", tmp_path], cwd=folder, check=True)
    subprocess.run(["tar", "-xf", f"{name}.tar.gz"], cwd=tmp_path, check=True)
    subprocess.run([sys.executable, "-c", BUILD, "build_wheel", tmp_path], cwd=tmp_path / name, check=True)
    with zipfile.ZipFile(tmp_path / f"{name}-py3-none-any.whl") as wheel:
        files = {file for file in wheel.namelist() if not file.startswith(f"{name}.dist-info/")}
        metadata = wheel.read(f"{name}.dist-info/METADATA").decode()
        assert wheel.read(f"{name}.dist-info/licenses/LICENSE") == (CHECKOUT / "LICENSE").read_bytes()
    assert files == wanted | {f"{library}/py.typed"}
    assert (CHECKOUT / library / "README.md").read_text(encoding="utf-8") in metadata
