"""Runs the examples of bgp_lite/README.md with BIRD on the loopback interface of a network namespace.

LIBRARY_PYTHON is the Python that runs them, for example one of a fresh environment that has only the library.

A comment before each code block of the README is its *mark*.  "run: here" needs no router.  Any other mark
that begins with "run: " ends with the signal that stops the example.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from lab.host import run_directory
from tests.bgp_lite.rig import ip, need
from tests.docs.blocks import FENCE
from tests.tools.waiting import PATIENCE, wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]

README = Path(__file__).parents[2] / "bgp_lite" / "README.md"
BLOCKS = [match.groupdict() for match in FENCE.finditer(README.read_text(encoding="utf-8"))]
RUN = [block for block in BLOCKS if (block["mark"] or "").startswith("run: ")]
PYTHON = os.environ.get("LIBRARY_PYTHON", sys.executable)


class Stage:
    """A namespace in which BIRD and a web server run."""

    def __init__(self, place: Path) -> None:
        self._place = place
        self._run = run_directory.create()
        self._name = self._run.netns("readme")
        ip("netns", "add", self._name)
        ip("-n", self._name, "link", "set", "lo", "up")
        (config,) = (block["body"] for block in BLOCKS if "router id" in block["body"])
        (place / "bird.conf").write_text(config)
        self._processes = [
            self.start("exec bird -f -c bird.conf -s bird.sock"),
            self.start("exec python -m http.server --bind 127.0.0.1 8080"),
        ]
        wait_until((place / "bird.sock").exists)

    def start(self, script: str) -> subprocess.Popen[str]:
        path = f"{Path(PYTHON).parent}:{os.environ['PATH']}:/usr/sbin"
        return subprocess.Popen(
            ["ip", "netns", "exec", self._name, "bash", "-c", script],
            cwd=self._place,
            env={"PATH": path},
            start_new_session=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def routes(self) -> set[str]:
        command = ["/usr/sbin/birdc", "-s", str(self._place / "bird.sock"), "show", "route"]
        shown = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        return set(re.findall(r"^([0-9a-f.:]+)/(?:32|128) ", shown, re.MULTILINE))

    def close(self) -> None:
        for process in self._processes:
            os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
        self._run.remove()


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    need("ip", "bird", "birdc")
    made = Stage(tmp_path_factory.mktemp("readme"))
    yield made
    made.close()


def run_until_announced(stage: Stage, script: str, stop: signal.Signals) -> str:
    """Run an example until BIRD has its routes, then stop it.  Return its output."""
    wanted = set(re.findall(r"192\.0\.2\.\d+", script))
    process = stage.start(script)
    try:
        wait_until(lambda: stage.routes() == wanted or process.poll() is not None)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, stop)
        output = process.communicate(timeout=PATIENCE)[0]
    assert process.returncode != 1, output
    wait_until(lambda: not stage.routes())
    return output


@pytest.mark.parametrize("block", RUN, ids=lambda block: block["body"].split("\n")[0][:40])
def test_an_example_works_as_the_readme_says(stage: Stage, block: dict[str, str]) -> None:
    script = block["body"]
    if block["language"] == "python":
        script = f"exec python -c '{script}'"
    if block["mark"] == "run: here":
        # That example decodes a KEEPALIVE.
        assert stage.start(script).communicate(timeout=PATIENCE)[0] == "keepalive\n"
        return
    output = run_until_announced(stage, script, signal.Signals[block["mark"].rpartition(" ")[2]])
    # The blocking example prints no states.
    assert "ESTABLISHED" in output or "open_blocking_session" in script


def test_the_asyncio_example_works_with_trio(stage: Stage) -> None:
    if subprocess.run([PYTHON, "-c", "import trio"], capture_output=True, check=False).returncode:
        pytest.skip(f"{PYTHON} has no trio")
    (script,) = (block["body"] for block in RUN if "asyncio.run(main())" in block["body"])
    script = script.replace("asyncio.run(main())", "trio.run(main)").replace("asyncio", "trio")
    run_until_announced(stage, f"exec python -c '{script}'", signal.SIGINT)


def test_a_wrong_as_number_is_explained_as_in_the_text(stage: Stage) -> None:
    (shown,) = (block["body"] for block in BLOCKS if "Likely cause" in block["body"])
    script = next(block["body"] for block in RUN if "--check" in block["body"]).replace("64500", "64999")
    process = stage.start(script)
    assert process.stdout is not None
    why = next(line.partition("why=")[2] for line in process.stdout if "Bad Peer AS" in line)
    os.killpg(process.pid, signal.SIGTERM)
    process.communicate(timeout=PATIENCE)
    assert " ".join(shown.partition("why=")[2].split()) == why.strip()
