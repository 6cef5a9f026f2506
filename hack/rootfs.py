#!/usr/bin/env python3
"""Makes the file system of Crier's container image: `hack/rootfs.py DIRECTORY [--arch arm64]`.

The Dockerfile copies it into an empty image, and tests/e2e/image runs the programs from it, so the tests test
what is shipped.  It has no shell and no package manager: only libbpf and other libraries of Debian stable
(packages unpacked, not installed), a pinned Python (hack/conda.py), our code, and the packages that it
imports (`REQUIREMENTS`).  That Python compiles the bytecode, so the result does not depend on the builder's.

It needs Debian 12 or newer, and pip.  In the Dockerfile, it runs with Python 3.13.
"""

from __future__ import annotations

import argparse
import configparser
import hashlib
import os
import platform
import shutil
import stat
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import conda
import sbom

CHECKOUT: Final = Path(__file__).resolve().parents[1]
REQUIREMENTS: Final = CHECKOUT / "hack" / "image-requirements.txt"
"""Versions and hashes of the Python packages, made by hack/hashes.py."""
PYTHON: Final = "3.14"
SUITE: Final = "trixie"
"""The release of Debian whose libraries the image has."""
MACHINES: Final = {"amd64": "x86_64", "arm64": "aarch64"}
"""The architectures of the image: their names at Debian and in container images, and in Python's wheels."""
GLIBC: Final = (17, 28, 34)
"""Minor versions of glibc 2 in the names of wheels that run in the image."""
STDLIB: Final = Path(f"usr/lib/python{PYTHON}")
SITE: Final = STDLIB / "site-packages"
OURS: Final = ("allocator", "bgp_lite", "crier", "crier_cli", "memberlist", "speaker")
OPTIMIZED: Final = (
    "bgp_lite", "crier", "memberlist",
    "speaker/controlplane", "speaker/dataplane", "speaker/features", "speaker/ipc",
)  # fmt: skip
"""Crier's folders that lose their docstrings, because each node runs them.  `--help` needs some others."""

DEBIAN: Final = (
    "base-files", "netbase", "libc6", "libgcc-s1", "libssl3t64", "openssl-provider-legacy", "zlib1g",
    "liblzma5", "libzstd1", "libffi8", "libbpf1", "libelf1t64", "libstdc++6", "gcc-14-base",
)  # fmt: skip
"""Debian packages in the image: libbpf, and the libraries that it, Python and the wheels link to (ldd).
gcc-14-base has the licence of libgcc and libstdc++."""

UNUSED: Final = (
    # documentation, translations, character sets of other systems; /usr/share/doc/*/copyright stays
    "usr/share/man", "usr/share/locale", "usr/share/lintian", "usr/share/info", "usr/share/base-files",
    "usr/share/gcc", "usr/share/gdb", "usr/lib/*-linux-gnu/gconv", "etc/update-motd.d",
    # Python's own tools, and what builds or embeds it
    "usr/bin/idle*", "usr/bin/pydoc*", "usr/bin/python", "usr/bin/python3.1", "usr/bin/*-config",
    "usr/include", "usr/lib/libpython*", "usr/lib/pkgconfig", "usr/*compiler_compat",
    "usr/share/python_compiler_compat", f"{SITE}/README.txt", f"{SITE}/conda-site.pth",
    *(f"{STDLIB}/{name}" for name in ("config-*", "*.orig", "ensurepip", "idlelib", "pydoc_data", "venv")),
    *(f"{STDLIB}/lib-dynload/{name}" for name in ("*_test*", "*xx*")),
    # Python's modules whose libraries the image lacks
    *(f"{STDLIB}/{name}" for name in ("curses", "sqlite3", "tkinter", "turtle*")),
    *(
        f"{STDLIB}/lib-dynload/{name}*"
        for name in ("_curses", "_elementtree", "_sqlite3", "_tkinter", "pyexpat", "readline")
    ),
    # optional modules that would only take memory: `shutil`, `urllib3` and `uuid` import them if they can
    *(f"{STDLIB}/lib-dynload/{name}.*" for name in ("_bz2", "_uuid", "_zstd")),
    # the official client, except its configuration and its REST layer (crier/kube/official_client.py)
    f"{SITE}/kubernetes/aio", f"{SITE}/kubernetes/client/api", f"{SITE}/kubernetes/client/apis",
    f"{SITE}/kubernetes/client/models",
    # other libraries' tests and unused parts
    f"{SITE}/bin", f"{SITE}/trio/_tests",
)  # fmt: skip
"""Patterns of the files and directories that are removed."""

EMPTIED: Final = tuple(
    f"{SITE}/{name}/__init__.py"
    for name in (
        "kubernetes", "kubernetes/config", "kubernetes/utils", "kubernetes/client/models",
        "kubernetes/client/api", "urllib3/http2", "pyroute2",
    )
)  # fmt: skip
"""Modules that are replaced by empty files.

Those of `kubernetes` import all their submodules.  That costs 0.4 s at each start, and fails because the
image lacks some of them.  Crier imports the submodules that it needs by their full names.  `urllib3.http2`
looks for a package that the image does not have, which costs 20 ms.  `pyroute2` imports all its parts, which
take 10 MiB (crier/net/kernel_messages.py).
"""

USERS: Final = "root:x:0:0:root:/:/sbin/nologin\nnobody:x:65534:65534:nobody:/:/sbin/nologin\n"
GROUPS: Final = "root:x:0:\nnobody:x:65534:\n"
OS_FILES: Final = {"etc/passwd": USERS, "etc/group": GROUPS, "etc/nsswitch.conf": "hosts: files dns\n"}

MOUNT_POINTS: Final = {
    "tmp": 0o1777, "run": 0o755, "etc/metallb": 0o755, "proc": 0o555, "sys": 0o555, "dev": 0o755,
}  # fmt: skip

METADATA: Final = "Metadata-Version: 2.4\nName: crier-lb\nVersion: {}\nLicense-Expression: Apache-2.0\n"

LAUNCHER: Final = """#!/usr/bin/python3 -E
import sys
from {module} import {function}
sys.exit({function}())
"""


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("directory", type=Path, nargs="?", help="without it only the cache is filled")
    parser.add_argument("--cache", type=Path, help="keep downloads here for the next time")
    parser.add_argument("--arch", choices=MACHINES, default=native(), help="default: that of this machine")
    options = parser.parse_args()
    if not native():
        parser.error(f"the image's Python does not run on {platform.machine()}")
    if options.directory is None:
        if options.cache is None:
            parser.error("a directory or --cache is required")
        base_in(options.cache.absolute(), options.arch)
        return 0
    if options.directory.exists():
        parser.error(f"{options.directory} exists")
    with tempfile.TemporaryDirectory(prefix="crier-rootfs-") as scratch:
        build(options.directory.absolute(), options.arch, (options.cache or Path(scratch)).absolute())
    return 0


def native() -> str:
    """Return the architecture of this machine; "" if the image does not exist for it."""
    return next((arch for arch, machine in MACHINES.items() if machine == platform.machine()), "")


def base_in(cache: Path, arch: str) -> Path:
    """Return a directory in the cache with all files of the image except Crier's own packages."""
    return make_once(cache / f"base-{arch}-{fingerprint()}", lambda root: make_base(root, arch, cache))


def python_in(cache: Path) -> Path:
    """Return the image's Python for this machine's architecture.  It runs with this machine's libraries."""
    directory = cache / f"python-{native()}-{fingerprint()}"
    return (
        make_once(directory, lambda root: conda.install(root, native(), cache / "conda")) / "usr/bin/python3"
    )


def make_once(directory: Path, fill: Callable[[Path], None]) -> Path:
    """Return a directory of the cache.  If it is missing, let `fill` write its files."""
    if not directory.exists():
        directory.parent.mkdir(parents=True, exist_ok=True)
        unfinished = Path(tempfile.mkdtemp(prefix=".", dir=directory.parent))
        fill(unfinished)
        unfinished.chmod(0o755)
        unfinished.rename(directory)
    return directory


def build(root: Path, arch: str, cache: Path) -> None:
    root.parent.mkdir(parents=True, exist_ok=True)
    shutil.copytree(base_in(cache, arch), root, symlinks=True)
    python = python_in(cache)
    copy_own_packages(python, root / SITE)
    launchers(root)
    sbom.write(root, root / "usr/share/crier/sbom.cdx.json")
    compile_in(python, root, [SITE / name for name in OURS if name not in OPTIMIZED])
    compile_optimized(python, root, [SITE / name for name in OPTIMIZED])
    finish(root)


def fingerprint() -> str:
    """Return a hash that changes when the directories in the cache must be created again."""
    digest = hashlib.sha256()
    for path in (REQUIREMENTS, conda.PINS, Path(conda.__file__), Path(__file__)):
        digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


def make_base(root: Path, arch: str, cache: Path) -> None:
    debian(root, arch, cache / "deb" / arch)
    conda.install(root, arch, cache / "conda")
    for name, text in OS_FILES.items():
        (root / name).write_text(text, encoding="utf-8")
    wheels(root / SITE, MACHINES[arch], cache / "pip")
    prune(root)
    compile_optimized(python_in(cache), root, [STDLIB])


def run(*command: str, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"rootfs: {' '.join(command[:4])} ... failed with status {done.returncode}")
    return done.stdout


def debian(root: Path, arch: str, cache: Path) -> None:
    """Unpack the Debian packages, and write their control files to where image scanners read them."""
    apt = ["bash", str(CHECKOUT / "hack" / "debian-apt.sh"), str(cache), arch]
    run(*apt, "update", SUITE, f"{SUITE}-security")
    for outdated in cache.glob("*.deb"):
        outdated.unlink()
    run(*apt, "apt-get", "download", *DEBIAN, cwd=cache)
    status = root / "var/lib/dpkg/status.d"
    status.mkdir(parents=True)
    for name in ("usr/bin", "usr/lib", "usr/sbin", "usr/lib64"):
        (root / name).mkdir(parents=True, exist_ok=True)
    for each in ("bin", "lib", "sbin", "lib64"):
        (root / each).symlink_to(f"usr/{each}")
    for name in DEBIAN:
        (package,) = cache.glob(f"{name}_*.deb")
        archive = subprocess.run(("dpkg-deb", "--fsys-tarfile", package), stdout=subprocess.PIPE, check=True)
        unpack = ("tar", "-x", "--keep-directory-symlink", "--no-same-owner", "-C", str(root))
        subprocess.run(unpack, input=archive.stdout, check=True)
        (status / name).write_text(run("dpkg-deb", "--field", str(package)), encoding="utf-8")
        checksums = run("dpkg-deb", "--info", str(package), "md5sums")
        (status / f"{name}.md5sums").write_text(checksums, encoding="utf-8")


def wheels(site: Path, machine: str, cache: Path) -> None:
    """Install the packages in `REQUIREMENTS`.

    Only wheels are allowed, because the installation of a source package runs its code.  pip refuses a file
    whose SHA-256 is not in the list.
    """
    run(
        sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile",
        "--root-user-action", "ignore", "--only-binary", ":all:", "--python-version", PYTHON,
        "--implementation", "cp", "--require-hashes", "--no-deps", "--requirement", str(REQUIREMENTS),
        "--cache-dir", str(cache), "--target", str(site),
        *(f"--platform=manylinux_2_{minor}_{machine}" for minor in GLIBC),
    )  # fmt: skip


def copy_own_packages(python: Path, site: Path) -> None:
    """Copy Crier's packages, and write their metadata.

    The image has no history, so write the commit into crier/version.py, as `git archive` does.  In a
    Dockerfile, only the time of the commit is known.
    """
    caches = shutil.ignore_patterns("__pycache__")
    for name in OURS:  # without modes, because some file systems show every file as executable
        shutil.copytree(CHECKOUT / name, site / name, ignore=caches, copy_function=shutil.copyfile)
    commit = call(python, CHECKOUT / "crier/version.py", "find_commit") or str(moment())
    file = site / "crier/version.py"
    file.write_text(file.read_text(encoding="utf-8").replace("$Format:%ct %H$", commit), encoding="utf-8")
    metadata = site / "crier_lb.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(METADATA.format(call(python, file, "version")), encoding="utf-8")
    shutil.copyfile(CHECKOUT / "LICENSE", metadata / "LICENSE")


def call(python: Path, file: Path, function: str) -> str:
    """Return the result of a function in Crier's source, which the builder's Python may be too old for."""
    script = "import runpy, sys; print(runpy.run_path(sys.argv[1])[sys.argv[2]]())"
    return run(str(python), "-I", "-c", script, str(file), function).strip()


def moment() -> int:
    """Return the time of all files in the image: that of the commit, if the caller gave it."""
    return int(os.environ.get("SOURCE_DATE_EPOCH") or 0)


def launchers(root: Path) -> None:
    config = configparser.ConfigParser()
    config.read(CHECKOUT / "setup.cfg", encoding="utf-8")
    for line in config["options.entry_points"]["console_scripts"].strip().splitlines():
        name, _, place = (part.strip() for part in line.partition("="))
        module, _, function = place.partition(":")
        file = root / "usr/bin" / name
        file.write_text(LAUNCHER.format(module=module, function=function), encoding="utf-8")
        file.chmod(0o755)


def prune(root: Path) -> None:
    for path in [path for pattern in UNUSED for path in root.glob(pattern)]:
        remove(path)
    for name in EMPTIED:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("", encoding="utf-8")
    for path in sorted(root.rglob("*"), reverse=True):
        if path.name in ("__pycache__", "tests", "test") and path.is_dir() and not path.is_symlink():
            remove(path)
    for path in list((root / "usr/share/doc").rglob("*")):
        if path.is_file() and path.name != "copyright":
            path.unlink()
    remove_scripts_from_records(root / SITE)


def remove_scripts_from_records(site: Path) -> None:
    """Remove the scripts from the packages' lists of their files.

    The image has none of these scripts, whose hashes depend on the directory of the build.  The other lines
    stay, so that hack/sbom.py and image scanners can tell which files the image changes or lacks.
    """
    for record in site.glob("*.dist-info/RECORD"):
        lines = record.read_text(encoding="utf-8").splitlines(keepends=True)
        record.write_text("".join(line for line in lines if not line.startswith("../")), encoding="utf-8")


def remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def compile_in(python: Path, root: Path, parts: Sequence[Path], optimize: int = 0) -> None:
    """Compile modules to bytecode, because Python cannot write to the image later.

    The result depends only on the sources.  It has line numbers but no columns, which saves memory.
    """
    run(
        str(python), "-I", "-X", "no_debug_ranges", "-m", "compileall", "-qq", "-j0", f"-o{optimize}",
        "-s", str(root), "--invalidation-mode", "unchecked-hash", *(str(root / part) for part in parts),
    )  # fmt: skip


def compile_optimized(python: Path, root: Path, parts: Sequence[Path]) -> None:
    """Compile modules without docstrings and assertions (-OO), so that they take less memory."""
    compile_in(python, root, parts, optimize=2)
    for file in [file for part in parts for file in (root / part).rglob("*.opt-2.pyc")]:
        file.replace(file.with_name(file.name.replace(".opt-2", "")))


def finish(root: Path) -> None:
    """Create the mount points, and give all files a mode and a time that do not depend on the builder."""
    for path in (root, *root.rglob("*")):
        if not path.is_symlink():
            path.chmod(0o755 if path.stat().st_mode & stat.S_IXUSR else 0o644)
    for name, mode in MOUNT_POINTS.items():
        (root / name).mkdir(exist_ok=True, parents=True)
        (root / name).chmod(mode)
    times = (moment(), moment())
    for path in (root, *root.rglob("*")):
        os.utime(path, times, follow_symlinks=False)


if __name__ == "__main__":
    began = time.monotonic()
    status = main()
    print(f"rootfs: done in {time.monotonic() - began:.0f} s", file=sys.stderr)
    sys.exit(status)
