#!/usr/bin/env python3
"""Runs pytest with the given arguments and prints which share of the lines of each package the tests ran.

Programs that the tests start as processes of their own do not count.  slipcover measures by changing the
bytecode, which costs about a tenth more processor time.  coverage.py multiplies it by three.
"""

from __future__ import annotations

import importlib.util
import json
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Final

PACKAGES: Final = ("allocator", "bgp_lite", "crier", "crier_cli", "memberlist", "speaker")


def main(arguments: list[str]) -> int:
    if importlib.util.find_spec("slipcover") is None:
        sys.exit("coverage: slipcover does not support this Python; set PYTHON to an older one")
    with tempfile.TemporaryDirectory(prefix="crier-coverage-") as scratch:
        file = Path(scratch, "coverage.json")
        command = [sys.executable, "-m", "slipcover", "--source", ",".join(PACKAGES), "--json"]
        with subprocess.Popen([*command, "--out", str(file), "-m", "pytest", *arguments]) as tests:
            # on SIGTERM, pytest ends its programs and removes its network namespaces: pass it on and wait
            signal.signal(signal.SIGTERM, lambda *_: tests.terminate())
            signal.signal(signal.SIGINT, signal.SIG_IGN)  # the terminal sends it to pytest as well
            status = tests.wait()
        if file.exists():
            print(summary(json.loads(file.read_text(encoding="utf-8"))["files"]))
    return status


def summary(files: dict[str, dict[str, list[int]]]) -> str:
    """Return one line with the coverage of each package and of all."""
    run, lines = Counter[str](), Counter[str]()
    for name, file in files.items():
        for group in (Path(name).parts[0], "all"):
            run[group] += len(file["executed_lines"])
            lines[group] += len(file["executed_lines"]) + len(file["missing_lines"])
    return "coverage: " + ", ".join(
        f"{group} {run[group] / lines[group]:.0%}" for group in (*PACKAGES, "all")
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
