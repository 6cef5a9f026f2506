"""Checks the content of the image, and that all of our modules can be loaded in it.

The fixture `image` is a directory with the image's file system, as hack/rootfs.py builds it.
`crier-lb` is the name of Crier's own Python distribution.
"""

from __future__ import annotations

import ast
import configparser
import email.parser
import json
import os
import re
import stat
import subprocess
import sys
from collections.abc import Iterator
from importlib.metadata import distributions
from pathlib import Path

import pytest

from crier.version import version
from tests.docs.blocks import import_hack

CHECKOUT = Path(__file__).parents[3]
rootfs = import_hack("rootfs")
SITE = rootfs.SITE
LARGEST = 105 * 1000 * 1000
VERSION = version().partition("+")[0]
"""Without the hash of the commit, which a Dockerfile does not know."""
OURS = ("allocator", "bgp_lite", "crier", "crier_cli", "memberlist", "speaker")

CONFIG = configparser.ConfigParser()
CONFIG.read(CHECKOUT / "setup.cfg", encoding="utf-8")

LOAD = """
import importlib, importlib.metadata, sys
for name in sys.argv[1:]:
    importlib.import_module(name)
owners = importlib.metadata.packages_distributions()
print(*{owner for name in sys.modules for owner in owners.get(name, ())})
"""
"""Imports modules, and prints the distributions that are loaded then."""


def files(root: Path) -> Iterator[Path]:
    for directory, _, names in os.walk(root):
        yield from (Path(directory, name) for name in names)


def inside(root: Path, *command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["/usr/sbin/chroot", root, *command], capture_output=True, text=True, timeout=120, env={}, check=False
    )


def list_names(requirements: str) -> set[str]:
    return set(re.findall(r"^[\w-]+", requirements.lower(), re.MULTILINE))


def list_imports() -> set[str]:
    """Return our modules, and the libraries' modules that they import, also inside of functions."""
    names = set()
    for file in (file for top in OURS for file in (CHECKOUT / top).rglob("*.py")):
        names.add(".".join(file.relative_to(CHECKOUT).with_suffix("").parts).removesuffix(".__init__"))
        for node in ast.walk(ast.parse(file.read_bytes())):
            if isinstance(node, ast.Import):
                names.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and not node.level:
                names.add(node.module)
    absent = ("lab", "scapy", "_typeshed", "msvcrt")  # on purpose; only for mypy; only on Windows
    return {name for name in names if name.split(".")[0] not in absent and not name.endswith("__main__")}


def test_the_image_is_small(image: Path) -> None:
    size = sum(path.lstat().st_size for path in files(image))
    assert 50_000_000 < size < LARGEST, f"{size / 1e6:.0f} MB"  # a smaller one is incomplete


@pytest.mark.system
def test_the_image_has_exactly_the_packages_that_our_modules_import(image: Path) -> None:
    done = inside(image, "/usr/bin/python3", "-B", "-c", LOAD, *sorted(list_imports()))
    assert done.returncode == 0, done.stderr[-2000:]
    installed = {each.name: each.version for each in distributions(path=[str(image / SITE)])}
    assert installed.pop("crier-lb").partition("+")[0] == VERSION
    assert set(done.stdout.split()) == installed.keys(), "see UNUSED in hack/hashes.py"


@pytest.mark.system
def test_each_extension_module_of_python_loads_with_debians_libraries(image: Path) -> None:
    names = [file.name.partition(".")[0] for file in (image / rootfs.STDLIB / "lib-dynload").iterdir()]
    assert {"_ssl", "_ctypes", "_decimal"} <= set(names)
    assert inside(image, "/usr/bin/python3", "-B", "-c", LOAD, *names).stderr == ""


@pytest.mark.system
@pytest.mark.parametrize("program", ["crier", "crier-controller", "crier-speaker"])
def test_every_program_is_there(image: Path, program: str) -> None:
    done = inside(image, f"/usr/bin/{program}", "--help")
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith(f"usage: {program}")
    assert inside(image, f"/usr/bin/{program}", "--version").stdout.partition("+")[0].strip() == VERSION


@pytest.mark.system
def test_libbpf_loads_in_the_image(image: Path) -> None:
    script = "import ctypes; print(ctypes.CDLL('libbpf.so.1').libbpf_major_version())"
    done = inside(image, "/usr/bin/python3", "-B", "-c", script)
    assert (done.stdout, done.stderr) == ("1\n", "")  # libbpf 1.x


def test_the_bpf_programs_are_in_the_image(image: Path) -> None:
    programs = list((CHECKOUT / "speaker").rglob("*.bpf.o"))
    assert programs
    for program in programs:
        assert (image / SITE / program.relative_to(CHECKOUT)).read_bytes() == program.read_bytes()


def test_the_image_has_no_other_programs_and_no_setuid_or_world_writable_files(image: Path) -> None:
    lines = CONFIG["options.entry_points"]["console_scripts"].strip().splitlines()
    scripts = {line.partition("=")[0].strip() for line in lines}
    programs = {path.name for path in files(image) if path.parent.name in ("bin", "sbin")}
    assert programs == {*scripts, "python3", "python3.14"}
    for path in files(image):
        mode = path.lstat().st_mode
        assert not mode & (stat.S_ISUID | stat.S_ISGID), path
        assert stat.S_ISLNK(mode) or not mode & stat.S_IWOTH, path


def list_conda_packages(image: Path) -> set[str]:
    return {json.loads(file.read_bytes())["name"] for file in (image / "usr/conda-meta").iterdir()}


def test_each_package_has_its_licence(image: Path) -> None:
    debian = [file.stem for file in (image / "var/lib/dpkg/status.d").glob("*.md5sums")]
    assert "libgcc-s1" in debian  # its folder is a link to that of another package
    for name in (*debian, *list_conda_packages(image)):
        assert (image / "usr/share/doc" / name / "copyright").read_bytes()
    assert (image / SITE / "crier_lb.dist-info/LICENSE").read_bytes() == (CHECKOUT / "LICENSE").read_bytes()


@pytest.mark.system
def test_each_module_has_bytecode_for_the_images_python(image: Path) -> None:
    """The image is read-only at run time, so a module without bytecode would be compiled at every start."""
    script = "import sys, importlib.util as u; print(sys.implementation.cache_tag, u.MAGIC_NUMBER.hex())"
    tag, magic = inside(image, "/usr/bin/python3", "-B", "-c", script).stdout.split()
    for path in (image / rootfs.STDLIB).rglob("*.py"):
        assert (path.parent / "__pycache__" / f"{path.stem}.{tag}.pyc").read_bytes()[:4].hex() == magic


def packages(file: str) -> dict[str, str]:
    """Return name and version of each line with `==`."""
    lines = re.findall(r"^([\w.-]+)==(\S+)", (CHECKOUT / file).read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[-_.]+", "-", name).lower(): version for name, version in lines}


def test_the_installed_python_packages_are_exactly_the_pinned_ones(image: Path) -> None:
    pinned = packages("hack/image-requirements.txt")
    installed = {
        re.sub(r"[-_.]+", "-", distribution.metadata["Name"]).lower(): distribution.version
        for distribution in distributions(path=[str(image / SITE)])
    }
    del installed["crier-lb"]
    assert installed == pinned
    assert pinned.items() <= packages("constraints.txt").items(), "run `make hashes`"
    # The image's programs do not import scapy, whose licence is the GPL.
    required = list_names(CONFIG["options"]["install_requires"]) - {"scapy"}
    assert required <= pinned.keys(), "run `make hashes`"


def test_the_image_has_neither_the_lab_nor_packages_for_the_lab_and_the_tests(image: Path) -> None:
    extras = list_names("\n".join(CONFIG["options.extras_require"].values()))
    installed = {
        distribution.metadata["Name"].lower() for distribution in distributions(path=[str(image / SITE)])
    }
    assert "blessed" in extras  # any one of them, to show that the list was read
    assert not {*extras, "scapy"} & installed
    assert not (image / SITE / "lab").exists()
    done = inside(image, "/usr/bin/crier", "demo")  # it needs the lab, so it prints a one-line usage error
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1)
    assert "make demo" in done.stderr


def test_the_bill_of_materials_is_complete(image: Path) -> None:
    text = (image / "usr/share/crier/sbom.cdx.json").read_text(encoding="utf-8")
    document = json.loads(text)
    assert (document["bomFormat"], document["specVersion"]) == ("CycloneDX", "1.5")
    listed = {component["name"] for component in document["components"]}
    installed = {distribution.metadata["Name"] for distribution in distributions(path=[str(image / SITE)])}
    packages = {
        email.parser.Parser().parsestr(file.read_text(encoding="utf-8"))["Package"]
        for file in (image / "var/lib/dpkg/status.d").iterdir()  # a file for each Debian package
        if file.suffix != ".md5sums"
    }
    assert document["metadata"]["component"]["name"] == "crier-lb"
    assert listed == (installed - {"crier-lb"}) | packages | list_conda_packages(image)
    assert "python" in listed
    assert all(component["version"] and component["purl"] for component in document["components"])
    assert all(component["licenses"] for component in document["components"] if "pypi" in component["purl"])
    again = subprocess.run(
        [sys.executable, CHECKOUT / "hack" / "sbom.py", image], capture_output=True, text=True, check=True
    )
    assert again.stdout == text, "the same tree, the same list"


def test_the_bill_of_materials_and_the_guide_name_each_changed_file(image: Path) -> None:
    """The build empties the `__init__.py` of some third-party packages (`EMPTIED`), and prunes them."""
    components = json.loads((image / "usr/share/crier/sbom.cdx.json").read_bytes())["components"]
    properties = [(each["name"], each["value"]) for part in components for each in part.get("properties", ())]
    changed = {path for name, path in properties if name == "crier:changed"}
    stripped = {path for path in changed if (image / path[1:]).read_bytes().startswith(b"\x7fELF")}
    assert "/usr/bin/python3.14" in stripped
    changed -= stripped
    assert changed == {f"/{path}" for path in rootfs.EMPTIED}
    assert ("crier:removed", f"/{SITE}/kubernetes/client/models") in properties
    assert ("crier:removed", "/usr/lib/python3.14/venv") in properties
    guide = (CHECKOUT / "docs/internals/building.md").read_text(encoding="utf-8")
    assert all(f"`{Path(path).parent.relative_to(f'/{SITE}')}`" in guide for path in changed)


def test_the_dockerfile_adds_nothing_to_the_tested_files() -> None:
    lines = (CHECKOUT / "Dockerfile").read_text(encoding="utf-8").splitlines()
    stages = [n for n, line in enumerate(lines) if line.startswith("FROM ")]  # build, crier, demo, default
    assert lines[stages[-1] :] == ["FROM crier"], "the default target"
    image = lines[stages[1] : stages[2]]
    words = [line.split()[0] for line in image if line and not line.startswith("#")]
    assert words == ["FROM", "COPY", "USER", "CMD"]
    assert image[0] == "FROM scratch AS crier"
    assert "COPY --from=build /rootfs /" in image
    assert "RUN python3 /src/hack/rootfs.py ${TARGETARCH:+--arch=$TARGETARCH} /rootfs" in lines
    assert lines[stages[0]].startswith("FROM --platform=${BUILDPLATFORM"), "otherwise RUN needs QEMU"


def test_the_docker_context_has_all_sources() -> None:
    kept = {line[1:] for line in (CHECKOUT / ".dockerignore").read_text().split() if line.startswith("!")}
    assert kept >= set(rootfs.OURS)  # the packages that the build copies
    assert kept >= {"hack", "setup.cfg", "constraints.txt", "pyproject.toml", "README.md", "LICENSE"}
