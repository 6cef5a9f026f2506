"""Tests store, patches and selectors of the lab's imitation of kube-apiserver."""

from __future__ import annotations

import copy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lab.api.errors import RefusedRequest
from lab.api.patch import json_patch, merge_patch
from lab.api.selectors import label_predicate
from lab.api.store import ChangeLog, Forgotten, Store

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from("abc"), inner, max_size=3),
    max_leaves=8,
)
OBJECTS = st.dictionaries(st.sampled_from("abc"), JSON, max_size=3)

# ------------------------------------------------------------------------------------------- patches


# all test cases of RFC 7396, appendix A
@pytest.mark.parametrize(
    ("target", "patch", "result"),
    [
        ({"a": "b"}, {"a": "c"}, {"a": "c"}),
        ({"a": "b"}, {"b": "c"}, {"a": "b", "b": "c"}),
        ({"a": "b"}, {"a": None}, {}),
        ({"a": "b", "b": "c"}, {"a": None}, {"b": "c"}),
        ({"a": ["b"]}, {"a": "c"}, {"a": "c"}),
        ({"a": "c"}, {"a": ["b"]}, {"a": ["b"]}),
        ({"a": {"b": "c"}}, {"a": {"b": "d", "c": None}}, {"a": {"b": "d"}}),
        ({"a": [{"b": "c"}]}, {"a": [1]}, {"a": [1]}),
        (["a", "b"], ["c", "d"], ["c", "d"]),
        ({"a": "b"}, ["c"], ["c"]),
        ({"a": "foo"}, None, None),
        ({"a": "foo"}, "bar", "bar"),
        ({"e": None}, {"a": 1}, {"e": None, "a": 1}),
        ([1, 2], {"a": "b", "c": None}, {"a": "b"}),
        ({}, {"a": {"bb": {"ccc": None}}}, {"a": {"bb": {}}}),
    ],
)
def test_merge_patch(target: Any, patch: Any, result: Any) -> None:
    assert merge_patch(target, patch) == result


# RFC 6902, appendix A
@pytest.mark.parametrize(
    ("target", "patch", "result"),
    [
        ({"foo": "bar"}, [{"op": "add", "path": "/baz", "value": "q"}], {"baz": "q", "foo": "bar"}),
        (
            {"foo": ["bar", "baz"]},
            [{"op": "add", "path": "/foo/1", "value": "q"}],
            {"foo": ["bar", "q", "baz"]},
        ),
        ({"foo": ["bar", "qux", "baz"]}, [{"op": "remove", "path": "/foo/1"}], {"foo": ["bar", "baz"]}),
        (
            {"baz": "q", "foo": "b"},
            [{"op": "replace", "path": "/baz", "value": "x"}],
            {"baz": "x", "foo": "b"},
        ),
        (
            {"foo": ["all", "grass", "cows", "eat"]},
            [{"op": "move", "from": "/foo/1", "path": "/foo/3"}],
            {"foo": ["all", "cows", "eat", "grass"]},
        ),
        ({"foo": "bar"}, [{"op": "add", "path": "", "value": {"x": 1}}], {"x": 1}),
        (
            {"/": 9, "~1": 10},
            [{"op": "test", "path": "/~01", "value": 10}, {"op": "replace", "path": "/~1", "value": 8}],
            {"/": 8, "~1": 10},
        ),
        ({"foo": ["a"]}, [{"op": "add", "path": "/foo/-", "value": ["b"]}], {"foo": ["a", ["b"]]}),
    ],
)
def test_json_patch(target: Any, patch: Any, result: Any) -> None:
    assert json_patch(target, patch) == result


@pytest.mark.parametrize(
    ("patch", "code"),
    [
        ([{"op": "add", "path": "/baz/bat", "value": "q"}], 422),
        ([{"op": "test", "path": "/baz", "value": 10}], 422),
        ([{"op": "add", "path": "/list/5", "value": 1}], 422),
        ([{"op": "remove", "path": "/list/-1"}], 422),
        ([{"op": "add", "path": "/x"}], 400),
        ([{"op": "spin", "path": "/x"}], 400),
        ([{"op": "add", "path": "x", "value": 1}], 400),
        (["add"], 400),
        ([{"op": "copy", "from": 7, "path": "/x"}], 400),
    ],
)
def test_a_malformed_json_patch_gives_400_and_an_inapplicable_one_422(patch: Any, code: int) -> None:
    with pytest.raises(RefusedRequest) as refused:
        json_patch({"foo": "bar", "list": [1]}, patch)
    assert refused.value.code == code


@given(target=OBJECTS, patch=OBJECTS)
def test_patches_leave_their_target_alone(target: Any, patch: Any) -> None:
    before = copy.deepcopy(target)
    merge_patch(target, patch)
    json_patch(target, [{"op": "add", "path": "/a", "value": patch}])
    assert target == before


@given(target=OBJECTS, patch=OBJECTS)
def test_merging_twice_is_merging_once(target: Any, patch: Any) -> None:
    once = merge_patch(target, patch)
    assert merge_patch(once, patch) == once


# --------------------------------------------------------------------------------------------- store


def thing(name: str) -> dict[str, Any]:
    return {"metadata": {"name": name, "uid": name}}


@given(limit=st.integers(1, 5), writes=st.integers(0, 40), start=st.integers(0, 45))
def test_the_history_is_bounded_and_has_no_holes(limit: int, writes: int, start: int) -> None:
    """A watch from a revision gets all later changes, or `Forgotten` if some were dropped."""
    store = Store(history=limit)  # keeps at least the last `limit` changes; each adds 1 to the revision
    first = store.revision
    for number in range(writes):
        store.put("things", ("", str(number)), thing(str(number)))  # the key is (namespace, name)
    log = store.log("things")
    revision = first + start
    try:
        changes = log.since(log.position(revision))
    except Forgotten:
        assert revision < store.revision - limit, "what fits is kept"
    else:
        assert [change.revision for change in changes] == list(range(revision + 1, store.revision + 1))
        assert len(changes) <= 2 * limit  # the log drops old changes in batches


def test_only_revisions_before_a_compaction_are_forgotten() -> None:
    """`position(revision)` is where a watch from that revision starts, and `forget` is a compaction."""
    log = ChangeLog(10, 0)  # its size, and the revision before its first change
    assert log.position(0) == log.end == 0
    log.forget(7)
    with pytest.raises(Forgotten):
        log.position(6)
    assert log.since(log.position(7)) == []


# ----------------------------------------------------------------------------------------- selectors


@given(
    st.text(alphabet="ab=!,() innot<>1", max_size=20),
    st.dictionaries(st.sampled_from("ab"), st.sampled_from("ab1")),
)
def test_any_text_is_a_selector_or_refused(text: str, labels: dict[str, str]) -> None:
    try:
        predicate = label_predicate(text)
    except RefusedRequest:
        return
    if predicate is not None:  # None selects all objects
        assert predicate({"metadata": {"labels": labels}}) in (True, False)
