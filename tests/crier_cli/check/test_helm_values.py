"""The preflight finds unknown keys in the Secret of a Helm release."""

import gzip
import json
from base64 import b64encode

import pytest

from crier.kube.model.errors import DecodeError
from crier_cli.check.preflight import helm_values
from tests.crier_cli.check.preflight_builders import HELM, metallb, preflight

STRAY = {"speaker": {"loglevel": "hunter2", "labels": {"any": "a"}}, "pools": []}


def secret(chart, defaults, given):
    release = json.dumps({"chart": {"metadata": {"name": chart}, "values": defaults}, "config": given})
    return b'{"data": {"release": "%s"}}' % b64encode(b64encode(gzip.compress(release.encode())))


@pytest.mark.parametrize(
    ("chart", "defaults", "given", "label"),
    [
        ("metallb", {"ofMetallb": 1}, STRAY, "metallb-0.15.3"),
        ("parent", None, {"own": 1, "my-alias": STRAY}, "my-alias-0.15.3"),
        ("metallb", {"own": 1, "metallb": STRAY}, None, "metallb-0.15.3"),
    ],
)
def test_only_the_keys_for_metallb_count(chart, defaults, given, label):
    unknown = helm_values.decode_unknown_keys(secret(chart, defaults, given), label)
    result = preflight(running=metallb(annotations=HELM), related={"unknown_values": unknown})
    assert [(each.severity, each.object, each.fix) for each in result.findings] == [
        ("warning", "Helm value pools", "remove it"),
        ("warning", "Helm value speaker.loglevel", "did you mean speaker.logLevel?"),
    ]
    assert "hunter2" not in repr(result)


def test_a_damaged_or_huge_release_is_refused(monkeypatch):
    monkeypatch.setattr(helm_values, "MAX_RELEASE", 50)
    for each in (b"{}", b'{"data": {}}', b'{"data": {"release": "YWJjZA=="}}', secret("a", {}, STRAY)):
        with pytest.raises(DecodeError):
            helm_values.decode_unknown_keys(each, "a-1.0.0")
