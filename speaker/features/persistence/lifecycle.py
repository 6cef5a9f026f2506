"""Decides when a new program takes over, when its node attracts packets, and when the program goes.

Does no I/O.  Times are in seconds.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from speaker.features.persistence.kernel.layout import Mode
from speaker.ipc.messages import ConnectionRules

PATH_TIME: Final = 1.0
"""Longest time that a new program looks for paths before it takes over.  A node may be on another LAN."""
START_TIME: Final = 5.0
"""Longest time that a node with a plan waits for its program before it attracts packets."""
NEEDED_TIME: Final = 300.0
"""With keeping turned off, the program goes when no connection has needed it for so long."""


@dataclass(frozen=True, slots=True)
class Attract:
    """An effect: the node may take VIPs and announce routes from now on."""


class Lifecycle:
    """The state machine of the BPF program on this node, from its loading to its removal."""

    def __init__(self, *, is_wanted: bool, balances: bool) -> None:
        """`is_wanted`: False with `--keep-connections=false`.  `balances`: True with `--balance`."""
        self._is_wanted = is_wanted
        self._balances = balances
        self.mode = Mode.STANDBY
        self.takes_new = False
        """True if this node may get its shares of the new flows."""
        self.is_ready = True
        """False while this node must attract no packets, because it could not find their connections yet."""
        self._told: ConnectionRules | None = None
        self._plan_at = math.inf
        self._tests_began_at = math.inf
        self._needed_count: int | None = None
        self._needed_at = math.inf

    # ------------------------------------------------------------------------------------------------ inputs

    def resume(self, mode: Mode, *, takes_new: bool) -> None:
        """Go on from the settings that the last control plane has written into the same program."""
        self.mode = mode
        self.takes_new = takes_new

    def note_first_interface(self) -> None:
        """Note that there is a program, and an interface for it.  Without both, nothing waits."""
        self.is_ready = False

    def note_can_serve(self, can_serve: bool | None) -> None:
        """Apply the data plane's judgement of this node; None if it has none yet."""
        if can_serve is not None:
            self.takes_new = can_serve and self._balances

    def begin_take_over(self) -> None:
        self.mode = Mode.TAKING_OVER

    def note_predecessor_removed(self) -> None:
        self.mode = Mode.ACTIVE

    def note_program_removed(self) -> None:
        self.mode = Mode.STANDBY

    def note_plan(self, now: float) -> None:
        self._plan_at = min(self._plan_at, now)

    def note_tests(self, now: float) -> None:
        """Note that the program can test paths: it is attached, and the members are known."""
        self._tests_began_at = min(self._tests_began_at, now)

    def note_needed(self, count: int, now: float) -> None:
        """Apply the number of packets that have needed the program until now."""
        if count != self._needed_count:
            self._needed_count = count
            self._needed_at = now

    # --------------------------------------------------------------------------------------------- decisions

    @property
    def decides(self) -> bool:
        """True if the program decides what happens to frames, and no longer only learns flows."""
        return self.mode != Mode.STANDBY

    def next_deadline(self, now: float) -> float:
        deadlines = (self._plan_at + START_TIME, self._tests_began_at + PATH_TIME)
        return min((each for each in deadlines if each > now), default=math.inf)

    def may_attach(self, *, has_vips: bool) -> bool:
        """Return whether the program may get frames.

        After a restart of the control plane, the maps are filled, and the API server may be away.
        """
        return self.decides or has_vips

    def may_renew(self, *, is_attached: bool) -> bool:
        """Return whether to renew the lease.

        The predecessor shares it, and must end if this program cannot replace it.
        """
        return self.decides or is_attached

    def may_take_over(self, now: float, *, reaches_all: bool, has_nodes: bool) -> bool:
        """Return whether the program may decide.  Earlier, it would reset the connections of other nodes."""
        if self.decides:
            return True
        return has_nodes and now >= self._tests_began_at + (0.0 if reaches_all else PATH_TIME)

    def must_go(self, now: float) -> bool:
        return not self._is_wanted and now >= self._needed_at + NEEDED_TIME

    def review(self, now: float, *, is_tested: bool, has_failed: bool) -> list[Attract | ConnectionRules]:
        """Return the effects that are due.  A `ConnectionRules` is a message for the data plane.

        `is_tested`: a test frame has gone through the program.
        """
        effects: list[Attract | ConnectionRules] = []
        if not self.is_ready and self._may_attract(now, has_failed=has_failed):
            self.is_ready = True
            effects.append(Attract())
        keeps = self.decides and is_tested
        rules = ConnectionRules(ready=self.is_ready, keeps=keeps, spreads=keeps and self.takes_new)
        if rules != self._told:
            self._told = rules
            effects.append(rules)
        return effects

    def _may_attract(self, now: float, *, has_failed: bool) -> bool:
        # A Service without keeping is better than none.
        return self.decides or has_failed or not self._is_wanted or now >= self._plan_at + START_TIME
