"""Compiles regular expressions of Go (RE2 syntax), which differ from Python's in some details.

MetalLB's file of excluded interfaces has such patterns, and they must select the same names in Crier. Python
does not know POSIX classes such as `[[:alnum:]]`, `\\z`, `\\Q...\\E`, `\\pL`, and flags such as `(?i)` after
the beginning.  So a pattern is translated: `[[:digit:]]+\\z` becomes the equivalent of `[0-9]+\\Z`.

Flags other than `i` are ignored, because they do not change whether a text of one line matches.
"""

from __future__ import annotations

import functools
import re
import sys
import unicodedata
from collections.abc import Iterable, Iterator
from typing import Final

_FLAGS: Final = re.compile(r"\(\?([imsU]*)(?:-([imsU]+))?([:)])")
_NAMED_GROUP: Final = re.compile(r"\(\?P?<[A-Za-z_]\w*>")
_REPETITION: Final = re.compile(r"\{[0-9]+(,[0-9]*)?\}")
_POSIX: Final = re.compile(r"\[:(\^?)([a-z]+):\]")
_UNICODE: Final = re.compile(r"\\([pP])(?:\{(\^?)(\w+)\}|(\w))")
"""A Unicode class.  The groups: `p` or `P` (negated), `^` (negated), a name in braces, or a single letter."""
_CODE: Final = re.compile(r"\\(?:x\{([0-9A-Fa-f]+)\}|x([0-9A-Fa-f]{2})|(0[0-7]{0,2}|[1-7][0-7]{1,2}))")
"""A character by its code.  The groups: hexadecimal in braces, two hexadecimal digits, or octal."""
_CONTROLS: Final = {"a": "\a", "f": "\f", "t": "\t", "n": "\n", "r": "\r", "v": "\v"}
_CLASSES: Final = {
    "alnum": "09AZaz", "alpha": "AZaz", "ascii": "\x00\x7f", "blank": "\t\t  ", "cntrl": "\x00\x1f\x7f\x7f",
    "digit": "09", "graph": "!~", "lower": "az", "print": " ~", "punct": "!/:@[`{~", "space": "\t\r  ",
    "upper": "AZ", "word": "09AZ__az", "xdigit": "09AFaf",
}  # fmt: skip
"""The POSIX classes. Each two characters are the first and the last one of a range. The ranges are sorted."""


def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Compile an expression. Raises ValueError, whose text is the reason, if it is invalid."""
    try:
        return re.compile(_translate(pattern), re.ASCII)
    except (re.error, OverflowError) as problem:
        raise ValueError(f"{pattern!r} is not a regular expression: {problem}") from None


def _translate(pattern: str) -> str:
    """Return the pattern in Python's syntax."""
    parts: list[str] = []
    flags: list[list[str]] = [[]]
    """For each open group, the flags that apply to its rest. Each of them is a group in the result."""
    at = 0
    while at < len(pattern):
        match pattern[at]:
            case "(":
                part, at = _open_group(pattern, at, flags)
            # Go's `(?i)` lasts to the end of its group, even across `|`.  So close the groups that imitate it
            # before the `|`, and open them again after it.
            case "|":
                part, at = ")" * len(flags[-1]) + "|" + "".join(flags[-1]), at + 1
            case ")" if len(flags) == 1:
                raise ValueError(f"{pattern!r} is not a regular expression: a ( is missing")
            case ")":
                part, at = ")" * (len(flags.pop()) + 1), at + 1
            case "^" | "$" as anchor:
                part, at = f"(?:{anchor})", at + 1  # Go can repeat it
            case "{" if not _REPETITION.match(pattern, at):
                part, at = r"\{", at + 1
            case "[":
                part, at = _class(pattern, at)
            case "\\":
                part, at = _escape(pattern, at)
            case character:
                part, at = character, at + 1
        parts.append(part)
    return "".join(parts) + ")" * len(flags[0])


def _open_group(pattern: str, at: int, flags: list[list[str]]) -> tuple[str, int]:
    """Translate the beginning of a group, and note it in `flags`. Return the result and the next position."""
    if match := _FLAGS.match(pattern, at):
        turned_on, turned_off, end = match.groups("")
        opened = "(?:"
        if "i" in turned_on:
            opened = "(?i:"
        elif "i" in turned_off:
            opened = "(?-i:"
        if end == ")":  # the flags apply to the rest of the enclosing group
            flags[-1].append(opened)
        else:
            flags.append([])
        return opened, match.end()
    flags.append([])
    named = _NAMED_GROUP.match(pattern, at)  # the name has no effect
    return "(", named.end() if named else at + 1


def _escape(pattern: str, at: int) -> tuple[str, int]:
    """Translate the escape sequence at `at`. Return the result and the position after it."""
    if pattern.startswith(r"\Q", at):
        text, end, _ = pattern[at + 2 :].partition(r"\E")
        return re.escape(text), at + 2 + len(text) + len(end)
    if pattern.startswith(r"\z", at):
        return r"\Z", at + 2
    if match := _UNICODE.match(pattern, at):
        return f"[{_unicode(match)}]", match.end()
    if match := _CODE.match(pattern, at):
        return re.escape(_character(match)), match.end()
    return pattern[at : at + 2], at + 2


def _class(pattern: str, at: int) -> tuple[str, int]:
    """Translate the character class at `at`. Return the result and the position after it."""
    parts, first = ["["], at + 1
    if pattern.startswith("^", first):
        parts, first = ["[^"], first + 1
    at = first
    while at < len(pattern) and (pattern[at] != "]" or at == first):
        if match := _POSIX.match(pattern, at):
            if match[2] not in _CLASSES:
                raise ValueError(f"{pattern!r} is not a regular expression: there is no class {match[0]}")
            ends = _CLASSES[match[2]]
            ranges = [(ord(one), ord(other)) for one, other in zip(ends[::2], ends[1::2], strict=True)]
            parts.append(_ranges(_complement(ranges) if match[1] else ranges))
            at = match.end()
        elif match := _UNICODE.match(pattern, at):
            parts.append(_unicode(match))
            at = match.end()
        elif pattern[at] == "\\" and pattern[at + 1 : at + 2] in "dDsSwW":
            parts.append(pattern[at : at + 2])
            at += 2
        else:
            lowest, at = _member(pattern, at)
            highest = lowest
            if pattern.startswith("-", at) and not pattern.startswith("-]", at):
                highest, at = _member(pattern, at + 1)
            parts.append(f"{re.escape(lowest)}-{re.escape(highest)}")
    if at >= len(pattern):
        raise ValueError(f"{pattern!r} is not a regular expression: a ] is missing")
    return "".join(parts) + "]", at + 1


def _member(pattern: str, at: int) -> tuple[str, int]:
    """Return the character of a class at `at`, and the position after it."""
    if match := _CODE.match(pattern, at):
        return _character(match), match.end()
    if pattern[at : at + 1] == "\\":
        character = pattern[at + 1 : at + 2]
        return _CONTROLS.get(character, character), at + 2
    return pattern[at : at + 1], at + 1


def _character(match: re.Match[str]) -> str:
    return chr(int(match[3], 8) if match[3] else int(match[1] or match[2], 16))


def _unicode(match: re.Match[str]) -> str:
    """Return the content of a class for a Unicode category such as `\\pL` or `\\p{Lu}`."""
    category = match[3] or match[4]
    ranges = _category(category)
    if not ranges:
        raise ValueError(
            f"{match[0]}: only categories such as {chr(92)}p{{L}} are known; list the characters"
        )
    is_negated = (match[1] == "P") != bool(match[2])  # `\P{^L}` is negated twice
    return _ranges(_complement(ranges) if is_negated else ranges)


@functools.lru_cache
def _category(name: str) -> tuple[tuple[int, int], ...]:
    ranges: list[tuple[int, int]] = []
    for number in range(sys.maxunicode + 1):
        if unicodedata.category(chr(number)).startswith(name):
            if ranges and ranges[-1][1] == number - 1:
                ranges[-1] = ranges[-1][0], number
            else:
                ranges.append((number, number))
    return tuple(ranges)


def _complement(ranges: Iterable[tuple[int, int]]) -> Iterator[tuple[int, int]]:
    """Yield the ranges between these ranges, which must be sorted."""
    free = 0
    for first, last in ranges:
        if free < first:
            yield free, first - 1
        free = last + 1
    if free <= sys.maxunicode:
        yield free, sys.maxunicode


def _ranges(ranges: Iterable[tuple[int, int]]) -> str:
    return "".join(rf"\U{first:08x}-\U{last:08x}" for first, last in ranges)
