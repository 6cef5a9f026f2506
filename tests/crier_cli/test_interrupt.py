"""Ctrl-C ends `crier` quietly at any moment.  The process sends itself the signal during a chosen import."""

import subprocess
import sys

import pytest

from crier_cli.common.exit_status import Exit
from tests.tools.waiting import PATIENCE

PROGRAM = """
import atexit, signal, sys
def interrupt(*_): signal.raise_signal(signal.SIGINT)
class Finalizer: __del__ = interrupt
class Descriptor: __set_name__ = interrupt
sys.addaudithook(lambda event, details: event == "import" and details[0] == "argparse" and {moment})
from crier_cli.main import main
sys.exit(main())
"""


@pytest.mark.variants
@pytest.mark.parametrize(
    "moment",
    ["interrupt()", "Finalizer()", "type('A', (), {'a': Descriptor()})", "atexit.register(interrupt)"],
)
def test_no_traceback(moment):
    command = ["env", "--default-signal=INT", sys.executable, "-c", PROGRAM.format(moment=moment), "--help"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert (done.returncode, done.stderr) == (Exit.INTERRUPTED, "")
