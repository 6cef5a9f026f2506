"""Tests that control characters are removed from text before it is shown."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.ops.text import escape_and_cut, escape_html


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("web/shop [/x] é 日本", "web/shop [/x] é 日本"),
        ("\x1b[31mred\x1b]0;title\x07", "\\x1b[31mred\\x1b]0;title\\x07"),
        ("\x9b2J", "\\x9b2J"),
        ("one\r\ntwo\tthree", "one  two three"),
        ("192.0.2.\u202e01", "192.0.2.\\u202e01"),
        ("\ud800", "\\ud800"),
    ],
)
def test_control_characters_are_shown_not_sent(text: str, shown: str) -> None:
    assert escape_and_cut(text) == shown


def test_a_long_text_is_cut_and_says_so() -> None:
    assert escape_and_cut("x" * 20, 10) == "x" * 7 + "..."
    assert escape_and_cut("x" * 10, 10) == "x" * 10


@given(st.text(st.characters(exclude_categories=[])), st.integers(0, 50))
def test_any_text_becomes_one_bounded_line(text: str, limit: int) -> None:
    shown = escape_and_cut(text, limit)
    assert shown.isprintable()
    assert len(shown) <= limit
    assert escape_and_cut(shown, limit) == shown


def test_text_in_a_page_is_printable_and_has_no_markup() -> None:
    assert escape_html("<b>\u202e&") == "&lt;b&gt;\\u202e&amp;"
