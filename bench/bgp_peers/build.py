"""Downloads and builds the BGP speakers that bench/bgp.py compares with `bgp_lite`.

The results stay in the user's cache directory.  ExaBGP gets a virtual environment.  A program with MetalLB's
BGP session and a client of gobgpd are compiled.
All functions raise LabError if a download or a build fails.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from lab.errors import LabError
from lab.host import gobuild

HERE: Final = Path(__file__).parent
EXABGP: Final = "4.2.25"
"""Version of ExaBGP.  Version 5.0 is slower."""
METALLB: Final = "go.universe.tf/metallb@v0.16.1"


def exabgp() -> Path:
    """Install ExaBGP, and return the Python interpreter that can import it."""

    def install(scratch: Path) -> Path:
        home = scratch / "venv"
        pip = [str(home / "bin" / "pip"), "install", "--quiet", f"exabgp=={EXABGP}"]
        for command in ([sys.executable, "-m", "venv", str(home)], pip):
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise LabError(f"`{' '.join(command)}` failed: {done.stderr.strip()[-1000:]}")
        return home

    home = gobuild.make_once(gobuild.cache_directory("peers") / f"exabgp-{EXABGP}", "ExaBGP", install, _say)
    # The scripts in a moved virtual environment contain its old path, so callers run the module instead.
    return home / "bin" / "python"


def metallb() -> Path:
    """Build a program that runs MetalLB's native BGP session, and return its path."""
    source = HERE / "metallb.go.txt"

    def build(go: str, scratch: Path) -> Path:
        # Build in a copy of the module, because Go lets no other module import its internal packages.
        module = Path(json.loads(gobuild.run_go(go, "mod", "download", "-json", METALLB, cwd=scratch))["Dir"])
        copy = scratch / "module"
        copy.mkdir()
        for folder in ("api", "internal"):
            shutil.copytree(module / folder, copy / folder, copy_function=shutil.copyfile)
        for file in ("go.mod", "go.sum"):
            shutil.copyfile(module / file, copy / file)
        for directory, _, _ in os.walk(copy):
            Path(directory).chmod(0o755)
        (copy / "bench").mkdir()
        shutil.copyfile(source, copy / "bench" / "main.go")
        gobuild.run_go(go, "build", "-buildvcs=false", "-o", str(scratch / "out"), "./bench", cwd=copy)
        return scratch / "out"

    return gobuild.build_once(_place("metallb-native", source), "MetalLB's BGP session", build, _say)


def gobgp_client() -> Path:
    """Build a client for gobgpd's gRPC interface, and return its path."""
    source = HERE / "gobgp"

    def build(go: str, scratch: Path) -> Path:
        gobuild.run_go(go, "build", "-buildvcs=false", "-o", str(scratch / "out"), ".", cwd=source)
        return scratch / "out"

    place = _place("gobgp-client", *sorted(source.iterdir()))
    return gobuild.build_once(place, "a client of gobgpd", build, _say)


def _place(name: str, *sources: Path) -> Path:
    digest = hashlib.sha256()
    for source in sources:
        digest.update(source.name.encode() + b"\0" + source.read_bytes())
    return gobuild.cache_directory("peers") / f"{name}-{digest.hexdigest()[:16]}"


def _say(line: str) -> None:
    print(line, file=sys.stderr)
