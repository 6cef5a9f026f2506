"""Tests `crier support-bundle`: secrets, logs and file permissions.

The bundle is an archive for a bug report.  `logs_of` lists the logs to fetch for a pod, each with its file
name and API query; the bundle is incomplete without a `required` one.  `pod(node)` is a speaker's pod.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from crier_cli.support_bundle import logs_of, redact, redact_text, write
from tests.crier_cli.builders import pod


@pytest.mark.parametrize(
    "text",
    [
        "http://somebody:abcdefghijkl@proxy:3128", "redis://:abcdefghijkl@cache:6379",
        "Authorization: Bearer abcdefghijkl", "token=abcdefghijkl", '"password": "abcdefghijkl"',
        "-----BEGIN EC PRIVATE KEY-----\nabcdefghijkl\n-----END EC PRIVATE KEY-----",
    ],
)  # fmt: skip
def test_a_secret_in_a_text_is_removed(text: str) -> None:
    assert "abcdefghijkl" not in redact_text(f"before {text} after")
    assert "after" in redact_text(f"before {text} after")


def test_a_secret_is_removed_from_the_tuples_of_a_document() -> None:
    document = {"problems": ({"text": "token=abcdefghijkl"},)}
    assert redact(document) == {"problems": [{"text": "token=(removed)"}]}


@pytest.mark.parametrize(
    ("containers", "restarts", "files"),
    [
        ((), 0, ["x.log"]),
        (("speaker",), 0, ["x.log"]),
        (("speaker",), 1, ["x.log", "x.previous.log"]),
        (("istio-proxy", "speaker", "vault-agent"), 1, ["x.speaker.log", "x.speaker.previous.log"]),
        (("istio-proxy", "renamed"), 0, []),
        (("speaker", "frr"), 0, ["x.speaker.log", "x.frr.log"]),
        (
            ("speaker", "frr"),
            2,
            ["x.speaker.log", "x.speaker.previous.log", "x.frr.log", "x.frr.previous.log"],
        ),
    ],
)
def test_only_the_containers_of_crier_have_a_log_with_their_name(
    containers: tuple[str, ...], restarts: int, files: list[str]
) -> None:
    logs = logs_of(replace(pod("iris1"), name="x", containers=containers, restarts=restarts))
    assert [log.file for log in logs] == [f"logs/{name}" for name in files]
    for log in logs:
        named = [part.partition("=")[2] for part in log.query.split("&") if part.startswith("container=")]
        assert named == [name for name in containers if f".{name}." in log.file]
        assert log.query.endswith("&previous=true") is ("previous" in log.file)
        assert log.required is ("previous" not in log.file)


def test_a_bundle_that_replaces_a_public_file_is_private(tmp_path: Path) -> None:
    target = tmp_path / "bundle"
    target.touch()
    target.chmod(0o644)
    write(target, "x", {"README.txt": b"hello"}, 0.0)
    assert target.stat().st_mode & 0o777 == 0o600


TOKEN = "eyJhbGciOiJSUzI1NiIsImtpZCI6IjEifQ.eyJzdWIiOiJhYmNkZWZnaCJ9.c2lnbmF0dXJl"


@pytest.mark.parametrize("before", ["", "%22", "a.b.", "eyJ.", "eyJabc.", "abcdefghij.klmnopqrst."])
def test_a_web_token_is_removed_wherever_it_begins(before: str) -> None:
    kept, _, after = redact_text(f"x {before}{TOKEN} y").partition("(removed)")
    assert f"x {before}".startswith(kept)
    assert after == " y"


@pytest.mark.parametrize(
    "part", ["eyJ", "eyJ.", "eyJabcdefgh.", "-----BEGIN PRIVATE KEY-----", "token=", "://a:"]
)
@pytest.mark.variants
def test_long_texts_take_no_longer_for_each_letter(part: str) -> None:
    """Tenants write such texts.  If the time grew with the square of the length, this would take an hour."""
    text = part * (3_000_000 // len(part))
    assert len(redact_text(text)) <= 2 * len(text)
