"""Tests the annotation with a Service's last moves, which any user of its namespace can write."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.election.candidates import NodeExclusion
from crier.election.move_causes import MoveCause
from crier.kube.model.move_history import (
    MAX_LENGTH,
    MAX_MOVES,
    MOVES_ANNOTATION,
    PastMove,
    format_history,
    parse_history,
)
from crier.kube.model.service import Service
from crier.kube.model.states import ServiceL2Status
from speaker.ipc.availability import Serving

STORED = '{"uid":"u1","moves":[{"at":"2026-05-04T03:12:09Z","from":"a","to":"b","why":"no answer from a"}]}'
MOVE = PastMove("2026-05-04T03:12:09Z", "a", "b", "no answer from a", "owner_failed")


def test_the_stored_format_is_read_but_not_by_speakers() -> None:
    metadata = {"name": "web", "namespace": "default", "uid": "u1", "annotations": {MOVES_ANNOTATION: STORED}}
    data = json.dumps({"metadata": metadata, "spec": {"type": "LoadBalancer"}}).encode()
    assert Service.decode(data).past_moves == Service.decode_for_controller(data, set()).past_moves == (MOVE,)
    assert "no answer" not in repr(Service.decode_for_speaker(data, set()))
    assert format_history([MOVE], "u1") == STORED.replace("}]", ',"cause":"owner_failed"}]')


OLD_TEXTS = [
    *((cause.describe("a", "b"), cause) for cause in MoveCause),
    *(
        (f"a: {each.value}", MoveCause.UNHEALTHY)
        for each in Serving
        if each.name not in ("YES", "NO_SPEAKER")
    ),
    *((f"a: {each.text}", MoveCause.NO_CANDIDATE) for each in NodeExclusion),
    ("a: preferredNodeSelectors prefers other nodes", MoveCause.PREFERRED),
    ("crier drain a", MoveCause.USER),
    ("the eligible nodes changed", ""),
]


@pytest.mark.parametrize(("why", "cause"), OLD_TEXTS)
def test_a_text_that_an_older_release_has_written_or_copied_gets_its_code(why: str, cause: str) -> None:
    assert parse_history(STORED.replace("no answer from a", why), "u1")[0].cause == cause
    assert read_status_cause({"crier.dev/takeover-reason": why}) == cause


@pytest.mark.parametrize("cause", ["preferred", "of_a_later_release"])
def test_a_stored_code_counts_whatever_the_text_says(cause: str) -> None:
    assert parse_history(STORED.replace("}]", f',"cause":"{cause}"}}]'), "u1")[0].cause == cause
    annotations = {"crier.dev/takeover-reason": MOVE.why, "crier.dev/takeover-cause": cause}
    assert read_status_cause(annotations) == cause


def read_status_cause(annotations: dict[str, str]) -> str:
    status = {"metadata": {"name": "l2-web", "namespace": "x", "annotations": annotations}}
    return ServiceL2Status.decode(json.dumps(status).encode()).takeover_cause


DAMAGED = {
    "copied": STORED.replace("u1", "u2"),
    "cut": STORED[:-3],
    "no time": STORED.replace("2026", "last"),
    "no node": STORED.replace('"b"', "7"),
    "too long": STORED + " " * MAX_LENGTH,
    "nested": '{"x":' + "[" * 2000,
    "surrogate": STORED.replace("answer", "\ud800"),
}


@pytest.mark.parametrize("text", DAMAGED.values(), ids=DAMAGED)
def test_a_damaged_or_copied_history_is_ignored(text: str) -> None:
    assert parse_history(text, "u1") == ()


def test_its_text_cannot_control_a_terminal() -> None:
    (move,) = parse_history(STORED.replace("no answer", r"\u001b[2J\n"), "u1")
    assert move.why == r"\x1b[2J  from a"


@given(st.text(min_size=1), st.integers(1, 300), st.integers(1, 9))
def test_the_newest_moves_fit_whatever_their_texts(text: str, repeats: int, count: int) -> None:
    moves = tuple(PastMove.of(number, *[text * repeats] * 4) for number in range(count))
    kept = parse_history(format_history(moves, "u1"), "u1")
    assert 1 <= len(kept) <= MAX_MOVES
    assert kept == moves[: len(kept)]
