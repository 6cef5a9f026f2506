"""Finds and reads the files that `crier check` gets: named files, directories, and standard input."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from crier_cli.check.documents import MAX_BYTES, count_bytes

_SUFFIXES: Final = (".yaml", ".yml", ".json")


class Input(NamedTuple):
    files: list[tuple[str, bytes]]
    """The name and the content of each file, up to the first that exceeds the limit for their sum."""
    skipped: list[str]
    """The hidden manifests and the links in the directories.  Some tools apply them, and others do not."""


def read_input(names: list[str]) -> Input:
    """Read the files and the manifests below the directories.  Raises OSError."""
    found, left = Input([], []), MAX_BYTES
    for name, stream in _open_all(names, found.skipped):
        data = stream.read(left + 1)  # one more shows that it is too large
        found.files.append((name, data))
        if (left := left - count_bytes(data)) < 0:
            break
    return found


def _open_all(names: list[str], skipped: list[str]) -> Iterator[tuple[str, BinaryIO]]:
    seen: set[Path] = set()
    for name in dict.fromkeys(names):
        if name == "-" and sys.stdin:
            yield "-", sys.stdin.buffer
        for file in () if name == "-" else _find_files(Path(name), skipped):
            if file.resolve() not in seen:
                seen.add(file.resolve())
                with file.open("rb") as stream:
                    yield str(file), stream


def _find_files(path: Path, skipped: list[str]) -> Iterator[Path]:
    """Yield a file, or the manifests below a directory.  Append what is left out there to `skipped`."""
    if not path.is_dir():
        yield path
        return
    for each in filter(_may_have_manifests, sorted(path.iterdir())):
        is_ordinary = each.is_file() or each.is_dir(follow_symlinks=False)
        if is_ordinary and not each.name.startswith("."):
            yield from _find_files(each, skipped)
        elif not each.is_dir(follow_symlinks=False) or _contains_manifest(each):
            skipped.append(str(each))


def _may_have_manifests(path: Path) -> bool:
    return path.is_dir() or _is_manifest(path.name)


def _contains_manifest(directory: Path) -> bool:
    return any(_is_manifest(name) for _, _, names in directory.walk() for name in names)


def _is_manifest(name: str) -> bool:
    return name.lower().endswith(_SUFFIXES)
