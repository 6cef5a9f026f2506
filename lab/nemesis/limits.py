"""The exceptions that the checker allows.  Each is a limit of the same name in docs/connections.md."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from lab.nemesis.harm import Harm
from lab.nemesis.health import Health
from lab.nemesis.history import History

LIMITS: Final[Mapping[str, Callable[[Harm, History, Health], bool]]] = {}


def find_limit(harm: Harm, history: History, health: Health) -> str:
    """Return the name of the limit that allows a harm, or an empty string."""
    return next((name for name, allows in LIMITS.items() if allows(harm, history, health)), "")
