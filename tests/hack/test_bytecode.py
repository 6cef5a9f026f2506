"""Tests that the image's bytecode lacks only the annotations that nothing reads."""

import subprocess
import sys
from pathlib import Path

COMPILER = Path(__file__).parents[2] / "hack" / "bytecode.py"
MODULE = '''
from dataclasses import dataclass
from functools import singledispatch

@dataclass
class Pair:
    left: int = 1

    async def swap[T](self, first: T, /, *rest: int, name: str = "", **more: int) -> T:
        """Swap."""

@singledispatch
def describe(value: object) -> str:
    return "other"

@describe.register
def _(value: int) -> str:
    return "number"
'''


def test_only_the_annotations_of_plain_functions_and_docstrings_are_left_out(tmp_path):
    (tmp_path / "example.py").write_text(MODULE)
    subprocess.run([sys.executable, COMPILER, "2", tmp_path, "."], check=True)
    script = "from example import *; print(Pair(2), describe(1), Pair.swap.__annotate__, Pair.swap.__doc__)"
    output = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, text=True)
    assert output == "Pair(left=2) number None None\n"
