"""Finds the commands in the documents, and runs them.

The line before each block of shell commands says how to run it, or why it is not run:

    <!-- run: kube -->          with KUBECONFIG for the administrator of a real API server
    <!-- run: cluster -->       only on a cluster with kubelets (tests/e2e/cluster)
    <!-- run: migration -->     on an API server that a test has prepared (tests/e2e/installers)
    <!-- run: here -->          on this machine, without a cluster
    <!-- not run: why -->
"""

from __future__ import annotations

import atexit
import functools
import importlib
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

from lab.host.gobuild import clean_environment
from tests.manifests import helm

CHECKOUT = Path(__file__).parents[2]
PAGES = sorted(CHECKOUT.glob("docs/*/*.md"))
INSTALLATION = "docs/install/installation.md"
DOCUMENTS = (
    "README.md",
    *(
        name
        for page in PAGES
        if (name := str(page.relative_to(CHECKOUT))) != INSTALLATION and page.name != "cli.md"
    ),
    INSTALLATION,
)
"""The documents in the order in which they are tested.  The first one installs Crier, and the last one
uninstalls it.  `tests/crier_cli/test_docs.py` runs the page about `crier`."""
MODES = ("kube", "cluster", "migration", "here")
FENCE = re.compile(
    r"(?:^<!-- (?P<mark>[^\n]*) -->\n)?^```(?P<language>\w*)\n(?P<body>.*?)^```$", re.MULTILINE | re.DOTALL
)
PATIENCE = 120.0


@dataclass(frozen=True, slots=True)
class Block:
    document: str
    line: int
    language: str
    mark: str
    body: str

    def __str__(self) -> str:
        return f"{self.document}:{self.line}"

    @property
    def mode(self) -> str:
        return self.mark.removeprefix("run: ") if self.mark.startswith("run: ") else ""


def blocks() -> Iterator[Block]:
    for document in DOCUMENTS:
        text = (CHECKOUT / document).read_text(encoding="utf-8")
        for block in FENCE.finditer(text):
            line = text.count("\n", 0, block.start("body"))
            yield Block(document, line, block["language"], block["mark"] or "", block["body"])


BLOCKS = tuple(blocks())


def find_block(document: str, words: str) -> str:
    """Return the only block of a document that contains these words."""
    (block,) = (block for block in BLOCKS if block.document == document and words in block.body)
    return block.body


def import_hack(name: str) -> ModuleType:
    """Import a program of hack/."""
    sys.path.append(str(CHECKOUT / "hack"))
    try:
        return importlib.import_module(name)
    finally:
        sys.path.remove(str(CHECKOUT / "hack"))


def write_dist(place: Path, image: str) -> None:
    """Write the manifests and the chart into `place`/dist, as `make image` does."""
    shutil.copytree(_build_dist(image), place / "dist")


@functools.cache
def _build_dist(image: str) -> Path:
    place = Path(tempfile.mkdtemp(prefix="crier-dist-"))
    atexit.register(shutil.rmtree, place)
    deliver, release = import_hack("deliver"), import_hack("release")
    source = place / "source"
    shutil.copytree(CHECKOUT / "manifests", source / "manifests")
    name, _, version = image.rpartition(":")
    made = release.Release(source, place / "dist", version, name, "", 0)
    release.name_release(made)
    deliver.write_manifests(made)
    return made.out


class Shell:
    """Runs scripts beside the files of `make image`, with the documents' tools."""

    def __init__(self, place: Path, image: str = "registry.example.org/crier:0.2.0") -> None:
        self._place = place
        self._tools = place / ".tools"
        self._tools.mkdir()
        write_dist(place, image)
        for name, program in {
            "helm": helm.program(),
            "crier": Path(sys.executable).with_name("crier"),
            "kubectl": Path(shutil.which("kubectl") or "/usr/bin/kubectl"),
        }.items():
            (self._tools / name).symlink_to(program)

    def use(self, program: Path) -> None:
        """Let the scripts find this program by its name."""
        (self._tools / program.name).unlink(missing_ok=True)
        (self._tools / program.name).symlink_to(program)

    def __call__(self, script: str, kubeconfig: Path | None) -> str:
        """Run a script, and return its output."""
        environment = clean_environment(self._place)
        environment["PATH"] = f"{self._tools}:{environment['PATH']}"
        if kubeconfig is not None:
            environment["KUBECONFIG"] = str(kubeconfig)
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self._place,
            env=environment,
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
        assert done.returncode == 0, f"{done.stdout}{done.stderr}"
        return done.stdout
