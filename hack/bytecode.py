"""Compiles the image's modules: `python3 bytecode.py OPTIMIZE ROOT FOLDER...`.  hack/rootfs.py runs it.

It does what `compileall` does, but leaves out the type annotations of functions.  Python keeps a further
function object for each annotated function, which no program in the image reads, and a speaker loads 6,000.
The annotations of classes stay, because dataclasses and msgspec need them.

The files are unchecked hash-based ones (PEP 552), under the name that Python reads without `-O`.
"""

from __future__ import annotations

import ast
import marshal
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from importlib.util import MAGIC_NUMBER, cache_from_source, source_hash
from pathlib import Path
from typing import Final

_UNCHECKED_HASH: Final = (1).to_bytes(4, "little")


def remove_function_annotations(tree: ast.AST) -> None:
    """Remove them, except where `functools.singledispatch` may read them."""
    for node in ast.walk(tree):
        if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            continue
        if any(isinstance(each, ast.Attribute) and each.attr == "register" for each in node.decorator_list):
            continue
        node.returns = None
        for argument in ast.iter_child_nodes(node.args):
            if isinstance(argument, ast.arg):
                argument.annotation = None


def compile_file(optimize: int, root: Path, file: Path) -> None:
    source, name = file.read_bytes(), f"/{file.relative_to(root)}"
    tree = ast.parse(source, name)
    remove_function_annotations(tree)
    code = compile(tree, name, "exec", dont_inherit=True, optimize=optimize)
    target = Path(cache_from_source(file))
    target.parent.mkdir(exist_ok=True)
    target.write_bytes(MAGIC_NUMBER + _UNCHECKED_HASH + source_hash(source) + marshal.dumps(code))


def main(optimize: str, root: str, *folders: str) -> None:
    files = sorted(file for folder in folders for file in Path(root, folder).rglob("*.py"))
    with ProcessPoolExecutor() as workers:
        list(workers.map(partial(compile_file, int(optimize), Path(root)), files))


if __name__ == "__main__":
    main(*sys.argv[1:])
