"""Packs a machine that runs test files with pytest, with copies of this machine's Python and tools."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from lab.errors import LabError
from tests.e2e.image.image import CHECKOUT
from tests.e2e.kernels import machine

TOOLS: Final = ("ip", "nft", "nsenter")
OPTIONS: Final = ("--noconftest", "-c/dev/null", f"--rootdir={CHECKOUT}", "-pno:cacheprovider", "-q")
INIT: Final = """#!/busybox sh
/busybox mkdir -p /proc /sys /dev /run /tmp /var/tmp
/busybox ln -s /run /var/run
/busybox mount -t proc proc /proc
/busybox mount -t sysfs sysfs /sys
/busybox mount -t devtmpfs devtmpfs /dev
/busybox ln -s /proc/self/fd/0 /dev/stdin
for module in /modules/*.ko /netfilter/*.ko; do /busybox insmod $module; done
cd {checkout}
echo {begins}
PATH=/tools PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 PYTHONPATH={path} {command}
echo '{report}{{"exit_status":' $? '}}'
/busybox stty sane  # waits until the console has sent everything
/busybox poweroff -f
"""
RUN_PYTEST: Final = "import sys, pytest; sys.exit(pytest.main())"
LIST_MODULES: Final = """
import sys, pytest
assert pytest.main(sys.argv[1:]) == 0
files = [getattr(each, "__file__", "") for each in list(sys.modules.values())]
print("modules:", *filter(None, files), sep="\\n")
"""


def pack(tests: Sequence[str], directory: Path) -> Path:
    """Return an initial RAM disk in `directory`.  Its report has pytest's `exit_status`."""
    root, python = directory / "root", Path(sys.executable).resolve()
    tools = [_find_tool(name) for name in TOOLS]
    modules = set(_list_modules(tests))
    binaries = [python, *tools, *(each for each in modules if each.suffix == ".so")]
    libraries = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", *binaries], text=True))
    for file in {python, *modules, *map(Path, libraries), *Path("/etc").glob("protocols")}:
        _copy(file, root / file.relative_to("/"))
    for tool in tools:
        _copy(tool, root / "tools" / tool.name)
    command = [
        str(python),
        "-c",
        RUN_PYTEST,
        *OPTIONS,
        "--tb=short",
        "--color=no",
        "--disable-warnings",
        *tests,
    ]
    init = INIT.format(
        checkout=shlex.quote(str(CHECKOUT)),
        path=shlex.quote(sysconfig.get_path("purelib")),
        command=shlex.join(command),
        begins=machine.BEGINS,
        report=machine.REPORT,
    )
    return machine.pack(root, init)


def _find_tool(name: str) -> Path:
    if (found := shutil.which(name)) is None:
        raise LabError(f"{name} is missing: run `hack/setup.sh`")
    return Path(found)


def _list_modules(tests: Sequence[str]) -> Iterator[Path]:
    """Run the tests here, and yield the files that they import, with their bytecode."""
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-c", LIST_MODULES, *OPTIONS, *tests]
    done = subprocess.run(command, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise LabError(f"the tests fail on this machine's own kernel:\n{done.stdout}{done.stderr}")
    for imported in map(Path, done.stdout.rpartition("modules:\n")[2].splitlines()):
        file = imported.parent.resolve() / imported.name  # pyenv may reach its Python through a link
        yield file
        yield from file.parent.glob(f"__pycache__/{file.stem}.*")


def _copy(file: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy2(file, target)
