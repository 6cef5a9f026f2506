"""Writes log lines as JSON objects with the same fields as MetalLB: `ts`, `level`, `caller` and `event`.

    log = logs.get(__name__)
    log.info("took_over", vip="192.0.2.1", why="owner unreachable")

Call `configure` once at the start of a program. Log lines of other libraries then get the same format.

Secrets must never reach the log. So the log hides fields with names such as `token`, and text that looks like
a token or a private key. For a `bytes` value it shows only the length.
"""

from __future__ import annotations

import logging
import math
import os
import re
import sys
import traceback
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from enum import Enum
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from itertools import islice
from typing import Final

import msgspec

from crier.ops.log_sinks import NonBlockingSink

LEVELS: Final[Mapping[str, int]] = {
    "all": 1,
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "none": logging.CRITICAL + 1,
}
"""The values of the flag `--log-level`, with the numbers of Python's logging module."""

MAX_LINE: Final = 4096
"""Limit for the length of a line, in bytes. The kernel never splits a line of this length in a pipe
(PIPE_BUF)."""
MAX_TEXT: Final = 1024
"""Limit for the length of a text in a field, in characters."""
MAX_ITEMS: Final = 64
"""Limit for the entries of a list or mapping in a field."""
MAX_DEPTH: Final = 4
"""Limit for lists and mappings inside each other."""

HIDDEN: Final = "(hidden)"
"""Text that the log shows instead of a secret."""

_SECRET_NAME: Final = re.compile(
    r"secret|token|passw|authoriz|credential|cookie|private_?key|key_?data|keyring", re.IGNORECASE
)
JWT: Final = (
    r"(?<![\w-])(?=[\w-]++\.[\w-]{8,}+\.)"  # decides at the first letter, or long texts would take minutes
    r"[\w-]*?eyJ[\w-]{8,}+\.[\w-]++\.[\w-]*+"
)
"""Regular expression for a JSON web token, and letters directly before it."""
SECRET_TEXT: Final = re.compile(
    r"(?i:bearer|basic)\s+[\w.~+/=-]{8,}"  # an Authorization header
    rf"|{JWT}"
    r"|-----BEGIN [A-Z ]*PRIVATE KEY-----[\s\S]*?(?:-----END [A-Z ]*PRIVATE KEY-----|\Z)"
    r"|(?<=://)[^/\s:@]*:[^/\s@]+(?=@)"  # user:password in a URL
)
_FIELDS: Final = "crier_fields"
"""The attribute of a LogRecord in which `Logger` passes the fields."""
_LEVEL_NAMES: Final = {
    logging.DEBUG: "debug",
    logging.INFO: "info",
    logging.WARNING: "warn",
    logging.ERROR: "error",
    logging.CRITICAL: "error",
}
_RECORD_NAMES: Final = {
    *vars(logging.LogRecord("", 0, "", 0, "", None, None)),
    "message",
    "asctime",
    "taskName",
}
"""The attributes that every LogRecord has.  Any other is a field that a library has passed as `extra`."""
_ADDRESSES: Final = (IPv4Address, IPv6Address, IPv4Network, IPv6Network, IPv4Interface, IPv6Interface)


class Logger:
    """Logs events. Keyword arguments become fields of the log line."""

    __slots__ = ("_logger",)

    def __init__(self, logger: logging.Logger) -> None:
        self._logger = logger

    def debug(self, event: str, /, **fields: object) -> None:
        self._log(logging.DEBUG, event, fields)

    def info(self, event: str, /, **fields: object) -> None:
        self._log(logging.INFO, event, fields)

    def warning(self, event: str, /, **fields: object) -> None:
        self._log(logging.WARNING, event, fields)

    def error(self, event: str, /, **fields: object) -> None:
        """Log an error. If the field `error` is an exception, add its stack."""
        self._log(logging.ERROR, event, fields)

    def _log(self, level: int, event: str, fields: Mapping[str, object]) -> None:
        if self._logger.isEnabledFor(level):
            # stacklevel=3 makes `caller` the code that has called `info` or its siblings.
            self._logger.log(level, event, extra={_FIELDS: fields}, stacklevel=3)


def get(name: str) -> Logger:
    """Return the logger of a module. `name` is its `__name__`."""
    return Logger(logging.getLogger(name))


# -------------------------------------------------------------------------------------------- a line


def encode(record: logging.LogRecord) -> bytes:
    """Return the log line for a record, at most `MAX_LINE` bytes with the newline."""
    line: dict[str, object] = {
        "ts": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")[:-6] + "Z",
        "level": _LEVEL_NAMES.get(record.levelno, "info"),
        "caller": f"{'/'.join(record.pathname.split('/')[-2:])}:{record.lineno}",
    }
    fields = _fields(record)
    if fields is not None:
        line["event"] = _text(str(record.msg))
        for name, value in fields.items():
            # If the name is `ts`, `level`, `caller` or `event`, append "_" to it.
            line[f"{name}_" if name in line else name] = _field_to_json(name, value)
        problem = fields.get("error")
        if isinstance(problem, BaseException) and record.levelno >= logging.ERROR:
            line["stack"] = format_stack(problem)
    else:  # a message of another library
        line |= {"event": "log", "logger": record.name, "msg": _text(_message(record))}
        if record.exc_info and record.exc_info[1] is not None:
            line |= {"error": to_json(record.exc_info[1]), "stack": format_stack(record.exc_info[1])}
    encoded = msgspec.json.encode(line)
    if len(encoded) >= MAX_LINE:
        kept = {name: line[name] for name in ("ts", "level", "caller", "event")}
        text = encoded.decode("utf-8", "replace")
        encoded = msgspec.json.encode({**kept, "truncated": text[: MAX_TEXT // 2]})
    if len(encoded) >= MAX_LINE:  # escape sequences can make it six times longer
        encoded = msgspec.json.encode({"ts": line["ts"], "level": line["level"], "event": "line_too_long"})
    return encoded + b"\n"


def _fields(record: logging.LogRecord) -> Mapping[str, object] | None:
    """Return the fields of an event, or None if the record is a formatted message of another library."""
    ours = getattr(record, _FIELDS, None)
    if isinstance(ours, Mapping):
        return ours
    extra = {name: value for name, value in vars(record).items() if name not in _RECORD_NAMES}
    return extra if extra and not record.args else None


def to_json(value: object, depth: int = 0) -> object:
    """Convert the value of a field to JSON data. Limit its size, and hide secrets."""
    match value:
        case None | bool():
            return value
        case Enum():
            return to_json(value.value, depth) if isinstance(value.value, str) else value.name
        case int():
            return value if value.bit_length() <= 63 else _text(hex(value))
        case float():
            return round(value, 6) if math.isfinite(value) else str(value)  # JSON has no infinity
        case str():
            return _text(value)
        case bytes() | bytearray() | memoryview():
            return f"({len(value)} bytes)"
        case BaseException():
            return _text(f"{type(value).__name__}: {_error_text(value)}")
        case _ if isinstance(value, _ADDRESSES):
            return str(value)
        case Mapping() | list() | tuple() | set() | frozenset() if depth < MAX_DEPTH:
            return _collection_to_json(value, depth + 1)
    return f"({type(value).__name__})"


def _collection_to_json(value: Iterable[object], depth: int) -> object:
    if isinstance(value, Mapping):
        pairs = [(str(key), item) for key, item in list(value.items())[:MAX_ITEMS]]
        return {key[:MAX_TEXT]: _field_to_json(key, item, depth) for key, item in pairs}
    items = [to_json(item, depth) for item in list(islice(value, MAX_ITEMS))]
    return sorted(items, key=str) if isinstance(value, set | frozenset) else items


def _field_to_json(name: str, value: object, depth: int = 0) -> object:
    return HIDDEN if _SECRET_NAME.search(name) else to_json(value, depth)


def _text(text: str) -> str:
    # Hide secrets before the text is cut. Afterwards, a part of a token would not be recognised.
    clean = SECRET_TEXT.sub(HIDDEN, text[: 16 * MAX_TEXT])
    clean = clean.encode("utf-8", "replace").decode("utf-8")  # JSON has no lone surrogates
    return clean if len(clean) <= MAX_TEXT else clean[:MAX_TEXT] + "..."


def _error_text(problem: BaseException) -> str:
    try:
        return str(problem)
    except Exception:  # noqa: BLE001 - logging an error must not make another
        return "(no text)"


def _message(record: logging.LogRecord) -> str:
    try:
        return record.getMessage()
    except Exception:  # noqa: BLE001 - a library's bad format string is not our failure
        return str(record.msg)


def format_stack(problem: BaseException) -> str:
    """Return the stack of an exception on one line: file, line number and function, innermost first."""
    frames = traceback.extract_tb(problem.__traceback__)[-8:]
    where = [f"{os.path.basename(frame.filename)}:{frame.lineno} {frame.name}" for frame in reversed(frames)]
    if isinstance(problem, BaseExceptionGroup):
        where += [f"[{to_json(cause)} at {format_stack(cause)}]" for cause in problem.exceptions[:4]]
    return _text(" < ".join(where))


class _Handler(logging.Handler):
    def __init__(self, sink: NonBlockingSink) -> None:
        super().__init__()
        self._sink = sink
        self._reported = 0

    def emit(self, record: logging.LogRecord) -> None:
        self._sink.write(encode(record))
        if self._sink.dropped > self._reported:
            self._report_dropped()

    def _report_dropped(self) -> None:
        """Log how many lines were dropped."""
        dropped = self._sink.dropped
        note = logging.LogRecord(__name__, logging.WARNING, __file__, 0, "log_lines_dropped", None, None)
        setattr(note, _FIELDS, {"count": dropped - self._reported})
        self._sink.write(encode(note))
        if self._sink.dropped == dropped:
            self._reported = dropped
        else:
            self._sink.dropped = dropped  # this line was dropped too, and does not count


def configure(level: str = "info", *, fd: int | None = None) -> NonBlockingSink:
    """Write all log lines of this program to the file descriptor `fd`, by default stdout.

    The program never waits for the reader of its log: lines are dropped while the pipe is full. Returns the
    sink, whose attribute `dropped` counts them. Raises KeyError if `level` is not in `LEVELS`.
    """
    threshold = LEVELS[level]
    target = sys.stdout.fileno() if fd is None else fd
    sink = NonBlockingSink(target)
    root = logging.getLogger()
    for handler in list(root.handlers):
        root.removeHandler(handler)
    root.addHandler(_Handler(sink))
    root.setLevel(threshold)
    # At debug level, HTTP clients log every request with its headers. Allow this only for `all`.
    # pyroute2 and its event loop log each netlink message.
    for name in ("urllib3", "kubernetes", "requests", "pyroute2", "asyncio"):
        logging.getLogger(name).setLevel(logging.WARNING if level != "all" else logging.NOTSET)
    logging.raiseExceptions = False
    return sink
