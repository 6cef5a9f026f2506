#!/usr/bin/env python3
"""Makes the file system of Crier's container image: `hack/rootfs.py DIRECTORY [--arch arm64]`.

The Dockerfile copies it into an empty image, and tests/e2e/image runs the programs from it, so the tests test
what is shipped.  It has no shell and no package manager: only Python and libbpf from Debian (packages
unpacked, not installed), our code, and the packages that it imports (`REQUIREMENTS`).

It needs Debian 12 or newer, and Python 3.14 with pip and setuptools.
"""

from __future__ import annotations

import argparse
import configparser
import hashlib
import os
import platform
import runpy
import shutil
import stat
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

CHECKOUT: Final = Path(__file__).resolve().parents[1]
REQUIREMENTS: Final = CHECKOUT / "hack" / "image-requirements.txt"
"""Versions and hashes of the Python packages, made by hack/hashes.py."""
PYTHON: Final = "3.14"
SUITE: Final = "forky"
"""The release of Debian whose packages the image has.  It is the first one with this Python."""
MACHINES: Final = {"amd64": "x86_64", "arm64": "aarch64"}
"""The architectures of the image: their names at Debian and in container images, and in Python's wheels."""
GLIBC: Final = (17, 28, 34)
"""Minor versions of glibc 2 in the names of wheels that run in the image."""
SITE: Final = Path("usr/lib/python3/dist-packages")
OURS: Final = ("allocator", "bgp_lite", "crier", "crier_cli", "memberlist", "speaker")
OPTIMIZED: Final = (
    "bgp_lite", "crier", "memberlist",
    "speaker/controlplane", "speaker/dataplane", "speaker/features", "speaker/ipc",
)  # fmt: skip
"""Crier's folders that lose their docstrings, because each node runs them.  `--help` needs some others."""

DEBIAN: Final = (
    "base-files", "netbase", "libc6", "libgcc-s1", "libssl3t64", "openssl-provider-legacy", "zlib1g",
    "libzstd1", "libexpat1", "libffi8", "libbz2-1.0", "liblzma5", "libuuid1",
    "python3.14-minimal", "libpython3.14-minimal", "libpython3.14-stdlib",
    "libbpf1", "libelf1t64", "libstdc++6", "gcc-16-base",
)  # fmt: skip
"""Debian packages in the image: Python, libbpf, and the libraries that they and the wheels link to (ldd).
gcc-16-base has the licence of libgcc and libstdc++."""

UNUSED: Final = (
    # documentation, translations, character sets of other systems; /usr/share/doc/*/copyright stays
    "usr/share/man", "usr/share/locale", "usr/share/lintian", "usr/share/info", "usr/share/binfmts",
    "usr/share/pixmaps", "usr/share/applications", "usr/share/base-files", "usr/share/bug",
    "usr/share/python3",
    "usr/lib/x86_64-linux-gnu/gconv", "usr/lib/aarch64-linux-gnu/gconv", "etc/update-motd.d",
    "etc/python3.14", "usr/lib/python3.14/sitecustomize.py",  # a link into that directory
    # Python's own build tools
    "usr/lib/python3.14/pydoc_data", "usr/lib/python3.14/turtle.py", "usr/lib/python3.14/venv",
    # the official client, except its configuration and its REST layer (crier/kube/official_client.py)
    f"{SITE}/kubernetes/aio", f"{SITE}/kubernetes/client/api", f"{SITE}/kubernetes/client/apis",
    f"{SITE}/kubernetes/client/models",
    # other libraries' tests and unused parts
    f"{SITE}/bin", f"{SITE}/trio/_tests", f"{SITE}/pydantic/v1",
)  # fmt: skip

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
    if options.directory is None:
        if options.cache is None:
            parser.error("a directory or --cache is required")
        base_in(options.cache, options.arch)
        return 0
    if options.directory.exists():
        parser.error(f"{options.directory} exists")
    with tempfile.TemporaryDirectory(prefix="crier-rootfs-") as scratch:
        cache = options.cache or Path(scratch, "cache")
        build(options.directory.absolute(), options.arch, cache.absolute(), Path(scratch))
    return 0


def native() -> str:
    """Return the architecture of this machine; "" if the image does not exist for it."""
    return next((arch for arch, machine in MACHINES.items() if machine == platform.machine()), "")


def base_in(cache: Path, arch: str) -> Path:
    """Return a directory in the cache with all files of the image except Crier's own packages.

    If the cache does not have this directory, create it.
    """
    cache.mkdir(parents=True, exist_ok=True)
    base = cache / f"base-{arch}-{fingerprint()}"
    if not base.exists():
        make_base(Path(made := tempfile.mkdtemp(prefix=".base-", dir=cache)), arch, cache)
        Path(made).chmod(0o755)
        Path(made).rename(base)
    return base


def build(root: Path, arch: str, cache: Path, scratch: Path) -> None:
    root.parent.mkdir(parents=True, exist_ok=True)
    shutil.copytree(base_in(cache, arch), root, symlinks=True)
    copy_own_packages(root / SITE, scratch / "own")
    launchers(root)
    sbom = root / "usr/share/crier/sbom.cdx.json"
    run(sys.executable, str(CHECKOUT / "hack" / "sbom.py"), str(root), "--out", str(sbom))
    for name in OURS:
        compile_in(root, SITE / name)
    for name in OPTIMIZED:
        compile_optimized(root, SITE / name)
    finish(root)


def fingerprint() -> str:
    """Return a hash that changes when the directory of `base_in` must be created again."""
    digest = hashlib.sha256()
    for path in (REQUIREMENTS, Path(__file__)):
        digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


def make_base(root: Path, arch: str, cache: Path) -> None:
    debian(root, arch, cache / "deb" / arch)
    (root / "usr/bin/python3").symlink_to(f"python{PYTHON}")
    for name, text in OS_FILES.items():
        (root / name).write_text(text, encoding="utf-8")
    wheels(root / SITE, MACHINES[arch], cache / "pip")
    prune(root)
    for part in (Path("usr/lib/python3.14"), SITE):
        compile_optimized(root, part)


def run(*command: str, cwd: Path | None = None) -> str:
    done = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"rootfs: {' '.join(command[:4])} ... failed with status {done.returncode}")
    return done.stdout


def debian(root: Path, arch: str, cache: Path) -> None:
    """Unpack the Debian packages, and write their control files to where image scanners read them."""
    for name in ("lists", "archives"):
        (cache / name / "partial").mkdir(parents=True, exist_ok=True)
    # apt gets lists of its own, so the machine's release and architecture do not matter.
    mirror = run("bash", str(CHECKOUT / "hack" / "debian-mirror.sh")).strip()
    (cache / "sources.list").write_text(f"deb {mirror} {SUITE} main\n", encoding="utf-8")
    settings = {
        "APT::Architecture": arch, "APT::Architectures": arch, "APT::Sandbox::User": "root",
        "Dir::Etc::SourceList": cache / "sources.list", "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State::lists": cache / "lists", "Dir::State::status": "/dev/null", "Dir::Cache": cache,
        "Acquire::Languages": "none",
    }  # fmt: skip
    apt = ["apt-get", "-q", *(f"-o{name}={value}" for name, value in settings.items())]
    run(*apt, "update")
    run(*apt, "download", *DEBIAN, cwd=cache)
    status = root / "var/lib/dpkg/status.d"
    status.mkdir(parents=True)
    for name in ("usr/bin", "usr/lib", "usr/sbin", "usr/lib64"):
        (root / name).mkdir(parents=True, exist_ok=True)
    for each in ("bin", "lib", "sbin", "lib64"):
        (root / each).symlink_to(f"usr/{each}")
    for name in DEBIAN:
        package = max(cache.glob(f"{name}_*.deb"), key=lambda path: path.stat().st_mtime)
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


def copy_own_packages(site: Path, scratch: Path) -> None:
    """Copy Crier's packages and create their metadata.

    setuptools writes files beside the sources, so it works in a copy.
    """
    scratch.mkdir()
    for name in ("setup.cfg", "pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(CHECKOUT / name, scratch)
    caches = shutil.ignore_patterns("__pycache__")
    for name in OURS:  # without modes, because some file systems show every file as executable
        shutil.copytree(CHECKOUT / name, site / name, ignore=caches, copy_function=shutil.copyfile)
    write_commit(site / "crier" / "version.py")
    for name in OURS:
        shutil.copytree(site / name, scratch / name)
    run(
        sys.executable, "-c", "import setuptools; setuptools.setup()", "--quiet", "egg_info",
        "--egg-base", str(site), cwd=scratch,
    )  # fmt: skip
    metadata = site / "crier_lb.egg-info"
    (metadata / "SOURCES.txt").unlink()  # it contains the path of the build directory
    shutil.copyfile(CHECKOUT / "LICENSE", metadata / "LICENSE")


def write_commit(file: Path) -> None:
    """Write the commit into crier/version.py, as `git archive` does, because the image has no history.

    In a Dockerfile, only the time of the commit is known.
    """
    source = runpy.run_path(str(CHECKOUT / "crier" / "version.py"))
    found = source["find_commit"]() or str(moment())
    file.write_text(file.read_text(encoding="utf-8").replace("$Format:%ct %H$", found), encoding="utf-8")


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
    for name in UNUSED:
        remove(root / name)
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


def compile_in(root: Path, part: Path, optimize: int = 0) -> None:
    """Compile modules to bytecode, because Python cannot write to the image later.

    The result depends only on the sources.  It has line numbers but no columns, which saves memory.
    """
    run(
        sys.executable, "-E", "-X", "no_debug_ranges", "-m", "compileall", "-qq", "-j0", f"-o{optimize}",
        "-s", str(root), "--invalidation-mode", "unchecked-hash", str(root / part),
    )  # fmt: skip


def compile_optimized(root: Path, part: Path) -> None:
    """Compile modules without docstrings and assertions (-OO), so that they take less memory."""
    compile_in(root, part, optimize=2)
    for file in list((root / part).rglob("*.opt-2.pyc")):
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
