"""The exceptions of this package, the codes of BGP NOTIFICATIONs, and checks of callers' arguments.

An `Explanation` tells the operator why a session fails.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from inspect import iscoroutinefunction


class Code(IntEnum):
    """NOTIFICATION error codes (RFC 4271 §4.5, RFC 7313, RFC 9687)."""

    HEADER = 1
    OPEN = 2
    UPDATE = 3
    HOLD_TIMER = 4
    FSM = 5
    CEASE = 6
    ROUTE_REFRESH = 7
    SEND_HOLD_TIMER = 8


class Cease(IntEnum):
    """Subcodes of CEASE (RFC 4486, RFC 8538, RFC 9384)."""

    MAX_PREFIXES = 1
    ADMIN_SHUTDOWN = 2
    DECONFIGURED = 3
    ADMIN_RESET = 4
    REJECTED = 5
    CONFIG_CHANGE = 6
    COLLISION = 7
    OUT_OF_RESOURCES = 8
    HARD_RESET = 9
    BFD_DOWN = 10


@dataclass(frozen=True, slots=True)
class Explanation:
    """Why a session fails, and what to do.  `str` returns the whole text."""

    problem: str = ""
    remedy: str = ""
    is_here: bool = False
    """True if a setting of this end can be wrong."""
    local: str = ""
    """This end's address, for `{local}` in the texts.  So the same fault on many hosts has the same texts."""
    is_guess: bool = False
    """True if only a symptom was observed.  The remedy is then that for the likely cause."""

    @classmethod
    def of(cls, why: Explanation | str) -> Explanation:
        return cls(why) if isinstance(why, str) else why

    def __str__(self) -> str:
        text = f"{self.problem}. Remedy: {self.remedy}" if self.remedy else self.problem
        return text.replace("{local}", self.local) if self.local else text


class BgpError(Exception):
    """Base class of the exceptions of this package."""


class UsageError(BgpError, ValueError):
    """An argument is invalid.  The call had no effect."""


class Timeout(BgpError):
    """The router did not get all routes in time.  The text names the reason."""


class PeerError(BgpError):
    """The peer has sent an invalid message, or its connection must be refused.

    The caller sends a NOTIFICATION with `code`, `subcode` and `data`, and closes the connection (RFC 4271
    §6).
    """

    def __init__(self, code: Code, subcode: int, why: Explanation | str, data: bytes = b"") -> None:
        super().__init__(str(why))
        self.code, self.subcode, self.why, self.data = code, subcode, Explanation.of(why), data


def check_callback(name: str, value: object) -> None:
    """Raise UsageError for an async function, because nothing would await its result."""
    if not callable(value):
        raise UsageError(f"{name}: {value!r} is not a function")
    if iscoroutinefunction(value):
        raise UsageError(f"{name}: an async function would never run; write a plain one that starts a task")


def check_seconds(name: str, value: object) -> None:
    """Raise UsageError if a value is not a number of seconds."""
    if not isinstance(value, int | float) or not value >= 0:
        raise UsageError(f"{name}: {value!r} is not a number of seconds")


def check_stop(cease: object, text: object) -> None:
    """Raise UsageError if `Session.stop` could not use these arguments."""
    if cease is not None and cease not in tuple(Cease):
        raise UsageError(f"cease: {cease!r} is not a Cease; a text for the router's operator comes after it")
    if not isinstance(text, str):
        raise UsageError(f"text: {text!r} is not a text")
