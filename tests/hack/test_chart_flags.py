"""Tests hack/chart_flags.py: a Helm value gets the limits of the flag with its name, as a JSON schema."""

import pytest

from tests.docs.blocks import import_hack

CHART_FLAGS = import_hack("chart_flags")


@pytest.mark.parametrize(
    ("path", "default", "schema"),
    [
        ("speaker.returnPathPriority", 200, {"type": "integer", "minimum": 1, "maximum": 32763}),
        ("controller.webhookPort", None, {"type": ["integer", "null"], "minimum": 0, "maximum": 65535}),
        ("speaker.bpfHook", "auto", {"enum": ["auto", "tc"]}),
    ],
)
def test_a_value_with_the_name_of_a_flag_gets_its_limits(path, default, schema):
    flag = CHART_FLAGS.find_flags([path])[path]
    assert CHART_FLAGS.describe_value(path, default, flag) == schema


@pytest.mark.parametrize("template", ["- --probe-time={{ .x }}", "- name: CRIER_PROBE_TIME"])
@pytest.mark.parametrize(("path", "unchecked"), [("speaker.probeTime", []), ("speaker.x", ["--probe-time"])])
def test_a_flag_that_a_template_sets_is_reported_unless_a_value_has_its_name(template, path, unchecked):
    assert CHART_FLAGS.find_unchecked(template, CHART_FLAGS.find_flags([path])) == unchecked
