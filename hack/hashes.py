#!/usr/bin/env python3
"""Pins the image's Python and its packages by version and SHA-256: `make hashes`.

hack/rootfs.py refuses any other file, so a changed file on a package index cannot get into the image.  Python
gets the latest release of its series, which micromamba looks up, and the packages the versions of
constraints.txt.  Run it after each change of that file or of `install_requires` in setup.cfg.
"""

from __future__ import annotations

import configparser
import json
import re
import shutil
import subprocess
import sys
import tempfile
from typing import Final

import conda
from rootfs import CHECKOUT, GLIBC, MACHINES, PYTHON, REQUIREMENTS

CONDA_PLATFORMS: Final = {"amd64": "linux-64", "arm64": "linux-aarch64"}
CONDA_PACKAGES: Final = (f"python={PYTHON}.*=*_cp{PYTHON.replace('.', '')}", "libmpdec=4")
"""The build of Python that has the GIL, and the only library of its modules that Debian lacks."""

UNUSED: Final = frozenset({
    # for the asyncio client of `kubernetes`
    "aiohappyeyeballs", "aiohttp", "aiohttp-retry", "aiosignal", "frozenlist", "multidict", "propcache",
    "yarl",
    # for its models, logins and streams
    "annotated-types", "certifi", "charset-normalizer", "durationpy", "oauthlib", "pydantic", "pydantic-core",
    "python-dateutil", "requests", "requests-oauthlib", "typing-inspection", "tzdata", "websocket-client",
    # for source code and Markdown in `rich`, and for C declarations in cffi
    "markdown-it-py", "mdurl", "pygments", "pycparser",
    # for the lab and `crier drill`
    "scapy",
})  # fmt: skip
"""Dependencies that no program of the image imports."""


def required() -> list[str]:
    """Return the distributions that setup.cfg requires."""
    config = configparser.ConfigParser()
    config.read(CHECKOUT / "setup.cfg", encoding="utf-8")
    return config["options"]["install_requires"].split()


def wheels(machine: str) -> dict[str, str]:
    """Resolve the required distributions for a machine and return `name==version` with the wheel's hash."""
    platforms = [f"--platform=manylinux_2_{minor}_{machine}" for minor in GLIBC]
    with tempfile.TemporaryDirectory() as scratch:
        command = [
            sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--dry-run",
            "--ignore-installed", "--report=-", "--only-binary=:all:", "--implementation=cp",
            f"--python-version={PYTHON}", *platforms, f"--target={scratch}",
            f"--constraint={CHECKOUT / 'constraints.txt'}", *required(),
        ]  # fmt: skip
        report = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    hashes = {}
    for package in report["install"]:
        name = re.sub(r"[-_.]+", "-", package["metadata"]["name"]).lower()
        if name not in UNUSED:
            archive = package["download_info"]["archive_info"]
            hashes[f"{name}=={package['metadata']['version']}"] = archive["hashes"]["sha256"]
    return hashes


def find_latest(package: str, platform: str) -> tuple[str, str]:
    """Return the URL and the SHA-256 of the latest build of a package of conda-forge."""
    command = [
        "micromamba", "search", "--json", "--override-channels", "--channel=conda-forge",
        f"--platform={platform}", package,
    ]  # fmt: skip
    latest = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)["result"]["pkgs"][
        0
    ]
    return f"https://conda.anaconda.org/conda-forge/{platform}/{latest['fn']}", latest["sha256"]


def pin_python() -> None:
    pins = {
        arch: dict(find_latest(package, platform) for package in CONDA_PACKAGES)
        for arch, platform in CONDA_PLATFORMS.items()
    }
    conda.PINS.write_text(json.dumps(pins, indent=2) + "\n", encoding="utf-8")
    print(
        f"{conda.PINS.relative_to(CHECKOUT)}:",
        *(url.split("/")[-1] for each in pins.values() for url in each),
    )


def pin_packages() -> None:
    hashes: dict[str, set[str]] = {}
    for machine in MACHINES.values():
        for package, digest in wheels(machine).items():
            hashes.setdefault(package, set()).add(digest)
    lines = [f"# Made by hack/hashes.py for Python {PYTHON} on {' and '.join(MACHINES.values())}.\n"]
    for package, digests in sorted(hashes.items()):
        lines.append(" \\\n".join([package, *(f"    --hash=sha256:{digest}" for digest in sorted(digests))]))
        lines.append("\n")
    REQUIREMENTS.write_text("".join(lines), encoding="utf-8")
    print(f"{REQUIREMENTS.relative_to(CHECKOUT)}: {len(hashes)} packages")


def main() -> int:
    if not shutil.which("micromamba"):
        sys.exit("hashes: install micromamba, which looks up the image's Python on conda-forge")
    pin_python()
    pin_packages()
    return 0


if __name__ == "__main__":
    sys.exit(main())
