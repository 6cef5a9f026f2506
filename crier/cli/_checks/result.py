"""The result of one check of `crier doctor`."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final, Literal, TypeAlias

from crier.inspect import problems

State: TypeAlias = Literal["ok", "warn", "fail", "skipped"]
MAX_NAMES: Final = 5


@dataclass(frozen=True, slots=True)
class Check:
    name: str
    """Identifies the check.  Scripts use it, so it does not change between versions."""
    state: State
    text: str
    """The finding, with the object or node that it is about."""
    advice: str = ""
    """The remedy; empty if none is needed."""


some = partial(problems.some, most=MAX_NAMES)
