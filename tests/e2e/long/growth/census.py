"""Runs one of Crier's programs, which then reports the sizes of its containers on a signal.

    python census.py DIRECTORY PROGRAM [ARGUMENT ...]

The report is the JSON file `DIRECTORY/PID`.  The census finds the containers by itself, in the attributes of
Crier's objects, classes and modules, and in the variables of its tasks and closures.
"""

from __future__ import annotations

import gc
import json
import os
import runpy
import signal
import sys
from collections import Counter, deque
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import CoroutineType, FunctionType, MemberDescriptorType, ModuleType
from typing import Any, Final

SIGNAL: Final = signal.SIGUSR2
PACKAGES: Final = ("allocator", "speaker", "crier", "memberlist", "bgp_lite")
CONTAINERS: Final = (dict, list, set, frozenset, tuple, deque, bytearray)


def count_sizes(packages: tuple[str, ...] = PACKAGES) -> Counter[str]:
    """Return the length of the largest container under each name, and the number of tasks of each kind."""
    sizes: Counter[str] = Counter()
    for each in gc.get_objects():
        module, owner = _name(each)
        if not module.startswith(packages):
            continue
        if type(each) is CoroutineType:
            sizes[f"tasks in {owner}"] += 1
        variables = _read_variables(each)
        if "cache_parameters" in variables and each.cache_info().maxsize is None:
            sizes[f"cache of {each.__qualname__}"] += each.cache_info().currsize
        for name, value in variables.items():
            if not name.startswith("__") and (length := max(_list_lengths(value), default=0)):
                sizes[f"{owner}.{name}"] = max(sizes[f"{owner}.{name}"], length)
    return sizes


def _name(item: Any) -> tuple[str, str]:
    """Return the module that defines an object, and the object's name in the report."""
    kind = type(item)
    if kind is ModuleType:
        return item.__name__, item.__name__
    if kind is CoroutineType:
        return item.cr_frame.f_globals["__name__"] if item.cr_frame else "", item.__qualname__
    named = item if issubclass(kind, type | FunctionType) or kind.__name__ == "_lru_cache_wrapper" else kind
    return str(getattr(named, "__module__", "")), getattr(named, "__qualname__", "")


def _read_variables(item: Any) -> Mapping[str, object]:
    if isinstance(item, CoroutineType):
        return item.cr_frame.f_locals if item.cr_frame else {}
    if isinstance(item, FunctionType):
        contents = map(gc.get_referents, item.__closure__ or ())
        return dict(zip(item.__code__.co_freevars, contents, strict=True))
    members = (member for base in type(item).__mro__ for member in vars(base).values())
    slots = (member.__name__ for member in members if isinstance(member, MemberDescriptorType))
    return {**{slot: getattr(item, slot, None) for slot in slots}, **getattr(item, "__dict__", {})}


def _list_lengths(value: object, depth: int = 3) -> Iterator[int]:
    """Yield the length of a container, and those of the containers in it."""
    if depth and isinstance(value, CONTAINERS):
        yield len(value)
        for inner in value.values() if isinstance(value, dict) else value:
            yield from _list_lengths(inner, depth - 1)


def _report(directory: Path) -> None:
    """Count in a fork, so that the program neither pauses nor takes more memory."""
    file = directory / str(os.getpid())
    if os.fork() == 0:
        try:
            os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
            gc.unfreeze()  # `get_objects` omits frozen objects
            gc.disable()  # a finalizer could act on a socket that the program shares with this fork
            file.with_suffix(".part").write_text(json.dumps(count_sizes()))
            file.with_suffix(".part").rename(file)
        finally:
            if (problem := sys.exception()) is not None:
                sys.excepthook(type(problem), problem, problem.__traceback__)
            os._exit(0)


if __name__ == "__main__":
    _, reports, *sys.argv = sys.argv
    signal.signal(SIGNAL, lambda *_: _report(Path(reports)))
    runpy.run_path(sys.argv[0], run_name="__main__")
