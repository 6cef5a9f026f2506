"""Runs the examples of the README as programs of their own.

LIBRARY_PYTHON is the Python that runs them, for example one of a fresh environment that has only the library.
"""

import os
import re
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from memberlist import Config, open_blocking_member
from tests.tools.places import loopback_network
from tests.tools.waiting import PATIENCE

PYTHON = os.environ.get("LIBRARY_PYTHON", sys.executable)
README = Path(__file__).parents[2] / "memberlist" / "README.md"


def programs() -> dict[str, str]:
    """Return the examples by the name of their member, and the asyncio example once more with trio."""
    found = re.findall(
        r"^```python\n(.*?)^```$", README.read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL
    )
    by_name = {re.search(r'name="(\w+)"', text)[1]: text for text in found}
    with_trio = by_name["second"].replace("asyncio.run(main())", "trio.run(main)").replace("asyncio", "trio")
    return {**by_name, "second, with trio": with_trio}


@pytest.mark.parametrize("program", programs())
def test_an_example_joins_the_cluster_and_reports_a_crash(program: str, tmp_path: Path) -> None:
    if "trio" in program and sys.executable != PYTHON:
        pytest.skip("trio is no dependency of the library")
    host = f"{loopback_network()}.0.1"  # only this process uses it, so the README's ports are free
    text = programs()[program].replace("127.0.0.1", host)
    with open_blocking_member(Config.lan(name="first", bind=(host, 7946))):
        running = subprocess.Popen(
            [PYTHON, "-u", "-c", text],
            cwd=tmp_path,  # elsewhere, it would import the library from the checkout
            stdout=subprocess.PIPE,
            text=True,
        )
        assert running.stdout is not None
        assert "name='first'" in running.stdout.readline()
    # The block has ended without a leave, so the example sees a crash of "first".
    deadline = threading.Timer(PATIENCE, running.kill)
    deadline.start()
    try:
        assert any(line.startswith("Unreachable(node=Node(name='first'") for line in running.stdout)
    finally:
        deadline.cancel()
        running.kill()
        running.wait()
        running.stdout.close()
