"""Tests the JSON log: MetalLB's fields, no secrets, bounded lines, and a full or closed pipe."""

from __future__ import annotations

import fcntl
import json
import logging
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from ipaddress import ip_address
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crier.ops import logs
from crier.ops.log_sinks import NonBlockingSink


@contextmanager
def captured(level: str = "all") -> Iterator[tuple[int, NonBlockingSink]]:
    """Send all log lines to a pipe. Yield the pipe's reading end and the sink."""
    root = logging.getLogger()
    handlers, threshold, raising = list(root.handlers), root.level, logging.raiseExceptions
    reading, writing = os.pipe()
    sink = logs.configure(level, fd=writing)
    try:
        yield reading, sink
    finally:
        sink.close()
        os.close(reading)
        os.close(writing)
        root.handlers[:] = handlers
        root.setLevel(threshold)
        logging.raiseExceptions = raising
        for name in ("urllib3", "kubernetes", "requests"):  # `configure` has set their levels, too
            logging.getLogger(name).setLevel(logging.NOTSET)


def lines(reading: int) -> list[dict[str, Any]]:
    return [json.loads(line) for line in os.read(reading, 1 << 20).splitlines()]


def test_a_line_has_metallbs_fields() -> None:
    with captured() as (reading, _):
        logs.get("x").info("took_over", vip="192.0.2.1", count=3)
        (line,) = lines(reading)
    assert list(line) == ["ts", "level", "caller", "event", "vip", "count"]
    assert line["level"] == "info"
    assert line["event"] == "took_over"
    assert line["caller"].startswith("ops/test_logs.py:")
    assert line["ts"].endswith("Z")
    assert line["ts"][10] == "T"


@pytest.mark.parametrize(
    ("level", "expected"),
    [
        ("all", ["debug", "info", "warn", "error"]),
        ("debug", ["debug", "info", "warn", "error"]),
        ("info", ["info", "warn", "error"]),
        ("warn", ["warn", "error"]),
        ("error", ["error"]),
        ("none", []),
    ],
)
def test_levels(level: str, expected: list[str]) -> None:
    log = logs.get("x")
    with captured(level) as (reading, _):
        os.set_blocking(reading, False)
        log.debug("e")
        log.info("e")
        log.warning("e")
        log.error("e")
        try:
            found = [line["level"] for line in lines(reading)]
        except BlockingIOError:
            found = []
    assert found == expected


def test_a_field_cannot_replace_the_level() -> None:
    with captured() as (reading, _):
        logs.get("x").info("e", level="mine", ts=0)
        (line,) = lines(reading)
    assert line["level"] == "info"
    assert line["level_"] == "mine"


@dataclass
class Settings:
    key: str = "hunter2"


class Colour(Enum):
    RED = 1


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (b"hunter2", "(7 bytes)"),
        (Settings(), "(Settings)"),  # of an unknown object, only the type is shown
        ("Authorization: Bearer hunter2hunter2", "Authorization: (hidden)"),
        ("https://me:hunter2@example.org/", "https://(hidden)@example.org/"),
        ("redis://:hunter2@example.org/", "redis://(hidden)@example.org/"),
        ("-----BEGIN RSA PRIVATE KEY-----\nhunter2\n-----END RSA PRIVATE KEY-----", "(hidden)"),
        ("eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJodW50ZXIyIn0.hunter2", "(hidden)"),
        ({"password": "hunter2", "a": 1}, {"password": "(hidden)", "a": 1}),
        ([b"hunter2"], ["(7 bytes)"]),
        (ValueError("token is Bearer hunter2hunter2"), "ValueError: token is (hidden)"),
        (ip_address("192.0.2.1"), "192.0.2.1"),
        (Colour.RED, "RED"),
        (float("inf"), "inf"),
        (1 << 70, "0x400000000000000000"),  # beyond 63 bits, a number becomes text
        ({3, 1}, [1, 3]),
    ],
)
def test_values_are_written_without_secrets(value: object, shown: object) -> None:
    assert logs.to_json(value) == shown
    assert "hunter2" not in json.dumps(logs.to_json(value))


@pytest.mark.parametrize("name", ["secret", "ml_secret", "token", "Password", "authorization", "keyring"])
def test_a_field_named_like_a_secret_is_hidden(name: str) -> None:
    with captured() as (reading, _):
        logs.get("x").info("e", **{name: "hunter2"})
        (line,) = lines(reading)
    assert line[name] == logs.HIDDEN


def test_lines_of_other_libraries() -> None:
    with captured() as (reading, _):
        logging.getLogger("lib").warning("odd %s", "thing")
        logging.getLogger("lib").warning("watch_failed", extra={"kind": "Node", "failures": 2})
        logging.getLogger("lib").warning("bad format %d", "text")
        sentence, event, bad = lines(reading)
    assert sentence["event"] == "log"
    assert sentence["msg"] == "odd thing"
    assert (event["event"], event["kind"], event["failures"]) == ("watch_failed", "Node", 2)
    assert bad["msg"] == "bad format %d"


def test_an_error_has_a_stack_without_values() -> None:
    def fail(secret: str) -> None:
        raise ValueError("it failed")

    with captured() as (reading, _):
        try:
            fail("hunter2")
        except ValueError as problem:
            logs.get("x").error("e", error=problem)
        (line,) = lines(reading)
    assert line["error"] == "ValueError: it failed"
    assert " fail" in line["stack"]
    assert "hunter2" not in json.dumps(line)


anything = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text()
    | st.binary()
    | st.builds(object)
    | st.builds(ValueError, st.text()),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner) | st.frozensets(st.text()),
    max_leaves=30,
)


@settings(max_examples=50)
@given(st.text(max_size=100), st.dictionaries(st.text(), anything))
def test_any_event_is_one_short_line_of_json(event: str, fields: dict[str, object]) -> None:
    record = logging.LogRecord("x", logging.INFO, "f.py", 1, event, None, None)
    record.crier_fields = fields  # where `log.info(event, **fields)` puts them
    line = logs.encode(record)
    assert len(line) <= logs.MAX_LINE
    assert line.endswith(b"\n")
    assert line.count(b"\n") == 1
    assert json.loads(line)["level"] == "info"


def test_a_huge_line_is_cut_and_keeps_its_event() -> None:
    with captured() as (reading, _):
        logs.get("x").info("big", **{f"f{n}": "\x00" * 5000 for n in range(50)})
        (line,) = lines(reading)
    assert line["event"] == "big"
    assert "truncated" in line


def test_lines_dropped_by_a_full_pipe_are_counted() -> None:
    with captured() as (reading, sink):
        fcntl.fcntl(reading, fcntl.F_SETPIPE_SZ, 4096)
        log = logs.get("x")
        for number in range(100):
            log.info("filling", number=number, padding="x" * 200)
        assert sink.dropped > 0
        found = lines(reading)
        log.info("after")
        found += lines(reading)
    events = [line["event"] for line in found]
    dropped = sum(line["count"] for line in found if line["event"] == "log_lines_dropped")
    assert events.count("filling") + dropped == 100
    assert dropped == sink.dropped
    assert events[-2:] == ["after", "log_lines_dropped"]


def test_the_shared_file_description_stays_blocking() -> None:
    """The parent and the children share stdout, so the sink opens the pipe again to set O_NONBLOCK."""
    reading, writing = os.pipe()
    try:
        sink = NonBlockingSink(writing)
        sink.write(b"line\n")
        sink.close()
        assert os.get_blocking(writing)
        assert os.read(reading, 100) == b"line\n"
    finally:
        os.close(reading)
        os.close(writing)


def test_a_full_socket_never_splits_a_line() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1)  # the kernel's smallest buffer
        sink = NonBlockingSink(ours.fileno())
        written = 0
        while not sink.dropped:
            sink.write(b"%07d\n" % written)
            written += 1
        received = theirs.recv(1 << 20)
        sink.write(b"1234567\n")
        theirs.setblocking(False)
        received += theirs.recv(1 << 20)
        sink.close()
    assert {len(line) for line in received.splitlines()} == {7}


def test_a_pipe_without_a_reader() -> None:
    reading, writing = os.pipe()
    sink = NonBlockingSink(writing)
    os.close(reading)
    try:
        sink.write(b"line\n")
        assert sink.dropped == 1
    finally:
        sink.close()
        os.close(writing)
