"""Imitates macOS or Windows in a new Python process, by hiding what their standard libraries lack.

mypy's stubs of the standard library say what that is.  The kernel, the paths and trio's event loop stay those
of Linux.
"""

import ast
import ctypes
import importlib
import importlib.util
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace

SYSTEMS = ("win32", "darwin")
CHECKOUT = Path(__file__).parents[2]
STUBS = ("errno.pyi", "os/__init__.pyi", "select.pyi", "signal.pyi", "socket.pyi", "time.pyi")
UNIX_MODULES = ("fcntl", "grp", "pty", "pwd", "resource", "termios", "tty")
NATIVE_MODULES = (
    "asyncio",
    "getpass",
    "rich.console",
    "tarfile",
    "trio",
    "urllib.request",
    "uuid",
    "zoneinfo",
)
"""Modules that would call the other system's libraries if they knew of it."""


def python_on(system: str, program: str) -> list[str]:
    """Return the command that runs the text of a program on an imitation of a system."""
    start = f"import sys; sys.path.append({str(CHECKOUT)!r}); from {__name__} import imitate"
    return [sys.executable, "-c", f"{start}; imitate({system!r})\n{program}"]


def imitate(system: str) -> None:
    for name in NATIVE_MODULES:
        importlib.import_module(name)
    _keep_libraries_on_linux()
    stubs = Path(importlib.util.find_spec("mypy").origin).with_name("typeshed") / "stdlib"
    for stub in STUBS:
        module = sys.modules[Path(stub).parts[0].removesuffix(".pyi")]
        tree = ast.parse((stubs / stub).read_bytes())
        for name in {*_list_names(tree, "linux")} - {*_list_names(tree, system)}:
            vars(module).pop(name, None)
    if system == "win32":
        sys.modules.update(dict.fromkeys(UNIX_MODULES))
        sys.modules["os"].strerror = lambda _: "Unknown error"  # its text for all errors of sockets
        ctypes.CDLL = None
    sys.platform = system


def _keep_libraries_on_linux() -> None:
    socket = sys.modules["socket"]
    socket.socketpair = partial(socket.socketpair, socket.AF_UNIX)
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in ("rich", "shutil", "ssl", "trio", "_colorize"):
            for used in vars(module).keys() & {"os", "select", "sys"}:
                setattr(module, used, SimpleNamespace(**vars(sys.modules[used])))


def _list_names(node: ast.AST, system: str) -> Iterator[str]:
    """Yield the global names that a part of a stub defines on a system."""
    children = ast.iter_child_nodes(node)
    match node:
        case ast.Name(name, ast.Store()) | ast.alias(name) | ast.FunctionDef(name) | ast.ClassDef(name):
            yield name
            return
        case ast.If(condition, then, otherwise):
            holds = eval(ast.unparse(condition).replace("sys.platform", repr(system)))
            children = then if holds else otherwise
    for child in children:
        yield from _list_names(child, system)
