"""Each exception of the checker is a documented limit, and allows no more than that."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from lab.nemesis.events import Kind
from lab.nemesis.harm import Breach
from lab.nemesis.limits import LIMITS
from tests.lab.nemesis.story import A, B, C, Story

DOCUMENT = Path(__file__).parents[3] / "docs/connections.md"


def test_the_manual_names_each_exception_and_no_other():
    section = DOCUMENT.read_text(encoding="utf-8").partition("\n## Exceptions\n")[2].partition("\n## ")[0]
    bullets = re.findall(r"^- (\S+)", section, re.MULTILINE)
    assert bullets == [f"**`{name}`:**" for name in LIMITS]


@pytest.mark.parametrize(
    ("hook", "node", "at", "found"),
    [
        ("tc", B, 11, "new-filter"),
        ("tcx", B, 11, Breach.ENDED),
        ("tc", C, 11, Breach.ENDED),
        ("tc", B, 20, Breach.ENDED),
    ],
)
def test_new_filter(hook, node, at, found):
    story = Story("TCP", plugin=True, hook=hook)
    story.exchange(9, A)
    story.act(Kind.PROXY, node, 10, 11)
    story.reset(at, B)
    assert story.judge() == [found]


@pytest.mark.parametrize(("node", "found"), [(A, "former-node"), (C, Breach.MOVED)])
def test_former_node(node, found):
    story = Story("UDP")
    story.exchange(9, A)
    story.fail(A, 10, 11)
    story.exchange(10.5, B)
    story.exchange(19, B)
    story.exchange(20, node)
    assert story.judge() == [found]
