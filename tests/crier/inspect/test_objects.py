"""Tests how `crier` decodes Events and Crier's own pods, with their flags and labels."""

from __future__ import annotations

from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.inspect.objects import Event, ProgramPod, read_flag_value
from crier.kube.model.errors import DecodeError
from crier.kube.model.states import ServiceBgpStatus

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3),
    max_leaves=12,
)


METADATA = JSON | st.just({"name": "x", "namespace": "y"})
FIELDS = ("spec", "status", "involvedObject", "source", "count", "message", "lastTimestamp")


@given(st.fixed_dictionaries({"metadata": METADATA}, optional=dict.fromkeys(FIELDS, JSON)))
def test_any_object_decodes_or_raises_decode_error(thing: object) -> None:
    data = msgspec.json.encode(thing)
    for decode in (Event.decode, ProgramPod.decode, ServiceBgpStatus.decode):
        with suppress(DecodeError):
            decode(data)


@pytest.mark.parametrize(
    ("arguments", "value"),
    [
        (["--port=9121"], "9121"), (["-port", "9121"], "9121"), (["--port"], "true"), (["--ports=1"], ""),
        (["--port", "--x"], "true"), ([], ""), (["crier-speaker", "--x", "--port=1"], "1"),
    ],
)  # fmt: skip
def test_a_flag_of_a_command_line(arguments: list[str], value: str) -> None:
    assert read_flag_value(arguments, "port") == value


@pytest.mark.parametrize(
    ("labels", "variable", "component"),
    [
        ({"app": "metallb", "component": "speaker"}, "", "speaker"),
        ({"app.kubernetes.io/component": "speaker"}, "METALLB_NODE_NAME", "speaker"),
        ({"app.kubernetes.io/component": "controller"}, "METALLB_POD_NAME", "controller"),
        ({"app.kubernetes.io/component": "controller"}, "POD_NAME", ""),
        ({"app": "other", "component": "controller"}, "", ""),
        ({}, "METALLB_POD_NAME", ""),
    ],
)
def test_the_labels_of_manifests_and_chart_name_the_component(
    labels: dict[str, str], variable: str, component: str
) -> None:
    """Other programs have the chart's label, too, so it counts only with a METALLB_ variable."""
    pod = {
        "metadata": {"name": "x", "namespace": "y", "labels": labels},
        "spec": {"containers": [{"name": "c", "env": [{"name": variable}]}]},
    }
    assert ProgramPod.decode(msgspec.json.encode(pod)).component == component
