"""Reads `excludel2.yaml`, MetalLB's list of the interfaces that never announce VIPs.

The file is read as MetalLB reads it.  An empty file or list excludes nothing.  Only the first document
counts.  A number is text, and an empty element is an empty expression, which matches each interface.
"""

from __future__ import annotations

from datetime import date
from functools import lru_cache, partial
from pathlib import Path
from typing import Final

from crier.ops.forks import call_in_fork
from crier.ops.settings import go_regexp
from crier.ops.settings.flags import SettingsError

KEY: Final = "announcedInterfacesToExclude"
_MAX_FILE: Final = 1 << 20


def read_patterns_in_child(file: Path) -> list[str]:
    """Return the regular expressions in the file; [] if it does not exist.

    A child process parses the file, so that PyYAML takes no memory here.  Raises SettingsError, which names
    the file, if the file or an expression is invalid.
    """
    result = _parse_in_child(file, text) if (text := _read(file)) else []
    if isinstance(result, str):
        raise SettingsError(result)
    return list(result)


def _read(file: Path) -> bytes:
    try:
        with file.open("rb") as opened:
            return opened.read(_MAX_FILE)
    except FileNotFoundError:
        return b""
    except OSError as problem:
        raise SettingsError(f"{file}: {problem.strerror}") from None


@lru_cache(maxsize=1)
def _parse_in_child(file: Path, text: bytes) -> list[str] | str:
    """Return the expressions, or the error as a text."""
    try:
        result: list[str] | str = call_in_fork(partial(_try_parse, file, text))
    except OSError:  # for example, the node has no free process ids
        return _try_parse(file, text)
    return result


def _try_parse(file: Path, text: bytes) -> list[str] | str:
    """Return the expressions, or the error."""
    try:
        return _parse(file, text)
    except SettingsError as problem:
        return str(problem)


def _parse(file: Path, text: bytes) -> list[str]:
    import yaml

    try:
        document = next(iter(yaml.safe_load_all(text)), None)
    except yaml.YAMLError as problem:
        raise SettingsError(f"{file}: {problem}") from None
    if document is None:
        return []
    if not isinstance(document, dict):
        raise SettingsError(
            f"{file}: the first line must be `{KEY}:`, and the expressions must follow as a list"
        )
    # As in Go, upper and lower case are the same in a key.
    elements = next((value for key, value in document.items() if str(key).lower() == KEY.lower()), None)
    if elements is None:
        return []
    if not isinstance(elements, list):
        raise SettingsError(
            f"{file}: {KEY}: a list of regular expressions is required, each on a line with `- `"
        )
    patterns = [
        _text(element, f"{file}: {KEY}: element {number}") for number, element in enumerate(elements, 1)
    ]
    for pattern in patterns:
        try:
            go_regexp.compile_pattern(pattern)
        except ValueError as problem:
            raise SettingsError(f"{file}: {KEY}: {problem}") from None
    return patterns


def _text(element: object, where: str) -> str:
    """Convert an element of the YAML list to a text.  Raises SettingsError for a list or a mapping."""
    match element:
        case None:
            return ""
        case str():
            return element
        case bool():
            return str(element).lower()
        case int() | float() | date():
            return str(element)
        case _:
            raise SettingsError(
                f"{where}: {str(element)[:80]!r} is not a regular expression; put it in quotes"
            )
