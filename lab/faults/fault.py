"""Describes one test case for the diagnosis of the command `crier`.

`tests/e2e/long/faults.py` injects the fault into a lab cluster, checks what `crier status`, `why` and
`doctor` say about it, and then checks that the remedy works.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeAlias

from lab.faults.stage import Stage

Step: TypeAlias = Callable[[Stage], Awaitable[None] | None]
"""One action of a user, an administrator or the network.  It gets the running lab."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """How a fault is injected, what `crier` must say about it, and how it is repaired."""

    name: str
    """Selects the fault on the command line."""
    description: str
    """The fault in words, for the table of results."""
    cause: str
    """Regular expression for the cause that `crier` must name first.  If Crier cannot observe the cause, it
    must be among the possible causes.
    """
    remedy: str
    """Regular expression for the remedy that `crier` must name together with the cause: the fix, or
    where to look."""
    inject: tuple[Step, ...]
    repair: tuple[Step, ...]
    """Carries out the remedy.

    If `crier` has suggested a command, `run_suggested_command` runs exactly that.
    """
    cleanup: tuple[Step, ...] = ()
    """Restores everything as it was before the fault, also if `crier` has named no remedy."""
    service: str = "web"
    """The Service for `crier why`."""
    why_flags: tuple[str, ...] = ()
    """The flags that `crier why` needs to see the fault."""
    causes_outage: bool = True
    """True if clients of this Service get no reply, or not always."""
    moves_vip: bool = False
    """True if the VIP soon leaves the faulty node, so that `crier why` may find the Service healthy."""
    is_outside_crier: bool = False
    """True if Crier is not responsible for the Service, so that `crier status` need not mention it."""
    simulated: str = ""
    """How the lab simulates a program or device that it does not have; "" if the fault is real."""
