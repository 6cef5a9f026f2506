"""Makes sure that no finding of the grade `possible` gives an order to change something."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

import pytest

from crier.diagnosis.finding import Finding

LOOKING: Final = re.compile(r"(ask|check|compare|find|list|look|read|run all checks|see|test)\b")
CHANGING: Final = re.compile(
    r"(^|[;,:] |\b(and|or|then) )(add|change|configure|correct|create|delete|give|install|let|open|remove"
    r"|repair|restart|set|start|stop|turn|use)\b"
)
READING: Final = re.compile(
    r"crier (doctor|events|why)|kubectl (-n \S+ )?(describe|get|logs) |tcpdump |tracepath |nstat |cat /proc/"
    r"|curl -m 5 http://localhost:|ip (-s link$|(-[46] )?(address|route) (show|get) )|bpftool net show$"
    r"|talosctl -n \S+ (read |dmesg$)|dmesg -T$|ss -ltnp "
)
DEBUG_POD: Final = re.compile(r"^kubectl -n kube-system debug .* && |'$")


def find_order(finding: Finding) -> str:
    """Return the part of a guess that tells the user to change something; "" if there is none."""
    words, command, _ = finding.remedy
    if finding.shown_grade != "possible":
        return ""
    if words and (not LOOKING.match(words) or CHANGING.search(words)):
        return words
    return command if command and not READING.match(DEBUG_POD.sub("", command)) else ""


@pytest.fixture(autouse=True)
def guesses_give_no_orders(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Examine every finding that the product makes during a test."""
    orders: set[str] = set()
    make = Finding.__init__

    def make_and_examine(finding: Finding, *arguments: Any, **fields: Any) -> None:
        make(finding, *arguments, **fields)
        if order := find_order(finding):
            orders.add(f"{finding.text} -> {order}")

    monkeypatch.setattr(Finding, "__init__", make_and_examine)
    yield
    assert not orders, "a finding of the grade `possible` may only say where to look"
