"""Tests the metrics in Prometheus's text format.  A metric's arguments are name, help and label names.

`Reported(name, help, type, function, label_names)` gets its series from the function, as (label values,
value).  `unlabeled_metric` is the same for one value without labels.
"""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.ops.metrics import Counter, Registry, Reported, unlabeled_metric


def test_text_format() -> None:
    plain = Counter("b_total", "Plain.")
    plain.add()
    plain.add(amount=1.5)
    values = [(("1", "2"), 4.0), (("1", 'q"\\\n'), float("inf"))]
    gauge = Reported("a", "With \\ and\nnewline.", "gauge", lambda: values, ("x", "y"))
    reported = Reported("c", "Reported.", "counter", lambda: [(("i",), 7.0)], ("ip",))
    text = Registry(plain, gauge, reported).render().decode()
    assert text == (
        "# HELP a With \\\\ and\\nnewline.\n"
        "# TYPE a gauge\n"
        'a{x="1",y="2"} 4\n'
        'a{x="1",y="q\\"\\\\\\n"} +Inf\n'
        "# HELP b_total Plain.\n"
        "# TYPE b_total counter\n"
        "b_total 2.5\n"
        "# HELP c Reported.\n"
        "# TYPE c counter\n"
        'c{ip="i"} 7\n'
    )


def test_only_a_metric_without_labels_starts_with_a_series() -> None:
    registry = Registry(Counter("a", "h"), Counter("b", "h", ("l",)))
    assert registry.render().decode().splitlines()[2:] == ["a 0"]


def test_the_name_of_a_metric_without_labels_says_whether_it_is_a_counter() -> None:
    lines = (
        Registry(unlabeled_metric("a", "h", lambda: True), unlabeled_metric("b_total", "h", lambda: 2))
        .render()
        .splitlines()
    )
    assert lines[1:3] + lines[4:] == [b"# TYPE a gauge", b"a 1", b"# TYPE b_total counter", b"b_total 2"]


def test_wrong_names_and_labels_are_refused() -> None:
    counter = Counter("c", "h", ("l",))
    with pytest.raises(ValueError, match="labels"):
        counter.add()
    with pytest.raises(ValueError, match="shrink"):
        counter.add("x", amount=-1)
    with pytest.raises(ValueError, match="two metrics"):
        Registry(counter, Counter("c", "h"))
    with pytest.raises(ValueError, match="metric name"):
        Counter("bad-name", "h")
    with pytest.raises(ValueError, match="label name"):
        Counter("c", "h", ("bad-label",))


LINE = re.compile(r'm\{l="((?:[^"\\\n]|\\\\|\\"|\\n)*)"\} 1')


@given(st.lists(st.text(), unique=True))
def test_any_label_value_is_one_well_formed_line(values: list[str]) -> None:
    counter = Counter("m", "h", ("l",))
    for value in values:
        counter.add(value)
    rendered = Registry(counter).render().decode().split("\n")
    samples = [line for line in rendered if line and not line.startswith("#")]
    assert len(samples) == len(values)
    assert all(LINE.fullmatch(line) for line in samples)
