"""The state machine of connection persistence's BPF program.  Does no I/O.  Times are in seconds.

The program forwards packets of open connections to the node that has them.  It stays attached when a speaker
ends.  So a new speaker finds the old program, the *predecessor*, still at work, and attaches its own in front
of it.  The new program goes through these modes:

    STANDBY       it only learns flows, while the speaker tests which other nodes it reaches in layer 2
    TAKING_OVER   it forwards packets, and the predecessor is being detached
    ACTIVE        it works alone

While a program waits in standby, the node is not *ready*: it takes no VIPs and announces no routes, because
it would reset other nodes' connections.  A failure or `START_TIMEOUT` ends that wait too.  If persistence is
turned off, the node does not wait, and the program is removed when no flow needs it.

`manager.py` calls the `note_*` methods, and acts on the decisions.  A *plan* is the speaker's list of VIPs,
so the first plan shows that the speaker has read the API.  A *path* is a peer's MAC address that has returned
a test frame.
"""

from __future__ import annotations

import math
from typing import Final

from msgspec import Struct

from speaker.features.persistence.kernel.layout import Mode
from speaker.ipc.messages import ConnectionRules

PATH_TEST_TIMEOUT: Final = 1.0
"""Longest time that a new program waits for paths to all nodes.  A node may be on another LAN."""
START_TIMEOUT: Final = 5.0
"""Longest time from the first plan until the node is ready, even without a working program."""
IDLE_TIMEOUT: Final = 300.0
"""With persistence turned off, the program is removed when no connection has needed it for this long."""


class BecomeReady(Struct, frozen=True):
    """An effect: the node may take VIPs and announce routes from now on."""


class Lifecycle:
    """The state machine of the BPF program on this node, from its loading to its removal."""

    def __init__(self, *, is_wanted: bool, balances: bool) -> None:
        """Start in standby.  `is_wanted` is `--keep-connections`, and `balances` is `--balance`."""
        self._is_wanted = is_wanted
        self._balances = balances
        self.mode = Mode.STANDBY
        self.takes_new = False
        """True if this node may get a share of the new flows, with `--balance`."""
        self.is_ready = True
        """False while this node must take no VIPs and announce no routes."""
        self._published: ConnectionRules | None = None
        """The last state that `take_due_effects` has returned for the data plane."""
        self._plan_at = math.inf
        """When the first plan came; infinity before."""
        self._tests_began_at = math.inf
        self._needed_count: int | None = None
        self._needed_at = math.inf
        """When a packet has last needed the program to reach its flow."""

    # ------------------------------------------------------------------------------------------------ inputs

    def resume(self, mode: Mode, *, takes_new: bool) -> None:
        """Continue with the mode that the BPF program has now.

        The control plane is a child process of the speaker.  If only that process restarts, the program stays
        the same, and must not return to standby.
        """
        self.mode = mode
        self.takes_new = takes_new

    def note_first_interface(self) -> None:
        """Note that there is a program, and an interface to attach it to.

        From now on, the node is not ready until the program forwards.  A node without either has nothing to
        wait for, and stays ready.
        """
        self.is_ready = False

    def note_can_serve(self, can_serve: bool | None) -> None:
        """Apply whether this node's kube-proxy works; None if that is not known yet."""
        if can_serve is not None:
            self.takes_new = can_serve and self._balances

    def begin_takeover(self) -> None:
        self.mode = Mode.TAKING_OVER

    def note_predecessor_removed(self) -> None:
        self.mode = Mode.ACTIVE

    def note_program_removed(self) -> None:
        self.mode = Mode.STANDBY

    def note_plan(self, now: float) -> None:
        self._plan_at = min(self._plan_at, now)

    def note_path_tests_began(self, now: float) -> None:
        """Note that the program can test paths: it is attached, and the members are known."""
        self._tests_began_at = min(self._tests_began_at, now)

    def note_packets_that_needed_it(self, count: int, now: float) -> None:
        """Apply the program's counter of packets that would not have reached their flow without it."""
        if count != self._needed_count:
            self._needed_count = count
            self._needed_at = now

    # --------------------------------------------------------------------------------------------- decisions

    @property
    def is_forwarding(self) -> bool:
        """True if the program forwards packets, and no longer only learns flows."""
        return self.mode != Mode.STANDBY

    def next_deadline(self, now: float) -> float:
        deadlines = (self._plan_at + START_TIMEOUT, self._tests_began_at + PATH_TEST_TIMEOUT)
        return min((each for each in deadlines if each > now), default=math.inf)

    def may_attach(self, *, has_vips: bool) -> bool:
        """Return whether the program may be attached: when its map of VIPs is filled.

        After a restart of the control plane, the maps are still filled, and the API server may be
        unreachable.
        """
        return self.is_forwarding or has_vips

    def may_renew(self, *, is_attached: bool) -> bool:
        """Return whether to renew the lease, the time at which the program stops working without a speaker.

        The predecessor shares the lease, and must stop if the new program cannot replace it.
        """
        return self.is_forwarding or is_attached

    def may_take_over(self, now: float, *, reaches_all: bool, has_nodes: bool) -> bool:
        """Return whether to leave standby.

        `reaches_all`: each peer has a tested path.  `has_nodes`: the BPF maps list the peers.
        """
        if self.is_forwarding:
            return True
        return has_nodes and now >= self._tests_began_at + (0.0 if reaches_all else PATH_TEST_TIMEOUT)

    def must_be_removed(self, now: float) -> bool:
        return not self._is_wanted and now >= self._needed_at + IDLE_TIMEOUT

    def take_due_effects(
        self, now: float, *, is_tested: bool, has_failed: bool
    ) -> list[BecomeReady | ConnectionRules]:
        """Return the effects that are due.  A `ConnectionRules` is a message for the data plane.

        `is_tested`: a test frame has gone through the program.

        `has_failed`: the program cannot be loaded, attached or configured.
        """
        effects: list[BecomeReady | ConnectionRules] = []
        if not self.is_ready and self._may_become_ready(now, has_failed=has_failed):
            self.is_ready = True
            effects.append(BecomeReady())
        is_working = self.is_forwarding and is_tested
        # Gossip tells the peers whether this node has persistence (`keeps`), and takes new flows (`spreads`).
        rules = ConnectionRules(ready=self.is_ready, keeps=is_working, spreads=is_working and self.takes_new)
        if rules != self._published:
            self._published = rules
            effects.append(rules)
        return effects

    def _may_become_ready(self, now: float, *, has_failed: bool) -> bool:
        # A Service without persistence is better than none.
        return self.is_forwarding or has_failed or not self._is_wanted or now >= self._plan_at + START_TIMEOUT
