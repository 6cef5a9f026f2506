"""Tests that patterns select the same names as in Go.  The expected names are from Go's package regexp."""

from __future__ import annotations

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.ops.settings import go_regexp

NAMES = ("docker0", "DOCKER1", "eth0", "Eth1", "br-1a2b", "bond0.12", "a{2}", "x-y", "ü1", "aab", "A^]b", "_")


@pytest.mark.parametrize(
    ("pattern", "selected"),
    [
        (r"^docker[0-9]\z", ["docker0"]),
        ("^(?i)DOCKER", ["docker0", "DOCKER1"]),
        ("((?i)E|T)h", ["eth0", "Eth1"]),
        ("(?i)docker|(?-i)eth", ["docker0", "DOCKER1", "eth0"]),
        ("(?i)((?-i)E)TH", ["Eth1"]),
        ("(?s)e.h", ["eth0"]),  # the flag is only accepted: no name has a line break
        ("^[[:alnum:]]+$", ["docker0", "DOCKER1", "eth0", "Eth1", "aab"]),
        ("^[[:^alpha:]]", ["ü1", "_"]),
        (r"\Qbond0.\E", ["bond0.12"]),
        (r"^\pL\d", ["ü1"]),
        (r"^[\p{Lu}_]", ["DOCKER1", "Eth1", "A^]b", "_"]),
        (r"^\PL", ["_"]),
        ("a{2}", ["aab"]),
        ("a{2,x}|a{", ["a{2}"]),
        ("[]x]", ["x-y", "A^]b"]),
        (r"[\w-]y", ["x-y"]),
        (r"\x{65}th|\170", ["eth0", "x-y"]),
        ("(?P<kind>eth)|(?<other>aab)", ["eth0", "aab"]),
        ("^?_", ["_"]),
        ("", list(NAMES)),
    ],
)
def test_a_pattern_selects_what_it_selects_in_go(pattern: str, selected: list[str]) -> None:
    matches = go_regexp.compile_pattern(pattern)
    assert [name for name in NAMES if matches(name)] == selected


@pytest.mark.parametrize("pattern", ["(", ")", "(?i))(", "[", "[]", "*", "[[:foo:]]", "[b-a]", "(?z)"])
def test_an_invalid_pattern_is_refused(pattern: str) -> None:
    with pytest.raises(ValueError, match="is not a regular expression"):
        go_regexp.compile_pattern(pattern)


def test_the_name_of_an_interface_need_not_be_utf_8() -> None:
    assert go_regexp.compile_pattern("^veth")(b"veth\xff".decode("utf-8", "surrogateescape"))


@given(st.text(alphabet="ab(?i)|[]:^-\\{}2,*+.pLxQEzn", max_size=20))
def test_any_text_is_compiled_or_refused(pattern: str) -> None:
    with suppress(ValueError):
        go_regexp.compile_pattern(pattern)
