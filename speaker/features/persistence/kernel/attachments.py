"""Attaches the BPF program of connection persistence to the tc ingress and egress of interfaces.

The program must be the first, because a network plugin's program would reset connections that it does not
know.  It is loaded twice: to move to the front without a gap, one *copy* is attached before the other is
detached.  `put_first` and `detach` block, so call them in a thread.

A *hook* is the ingress or the egress of one interface.  There are two ways to attach: tcx (Linux 6.6), whose
programs all run first, and classic tc filters.  An *installation* is one deployment of Crier; several can
share a node.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from contextlib import suppress

from crier.net.ebpf.calls import Program
from crier.net.ebpf.hooks import Attached, ClassicTc, Direction, Hook, Tcx, has_tcx
from speaker.features.persistence.kernel import state_file
from speaker.features.persistence.kernel.program import Copy
from speaker.installation import PREFIX, Installation


class Position(enum.Enum):
    """The result of `Attachments.put_first` for the ingress of an interface."""

    FIRST = enum.auto()
    MISSING = enum.auto()
    """The program was not attached.  Now it is first."""
    OVERTAKEN = enum.auto()
    """Another program was in front of it.  Now it is first."""
    BEHIND = enum.auto()
    """Another program is in front of it, and there is no earlier position."""
    WITHOUT_EGRESS = enum.auto()
    """It is first, but cannot be attached to the egress.  So packets for unused ports can loop back to the
    LAN, and a datagram that is lost between nodes is not resent.
    """


class Attachments:
    """Attaches the BPF program to interfaces, ahead of the programs of other software, and detaches it."""

    def __init__(self, installation: Installation, copies: Sequence[Copy], *, use_tcx: bool) -> None:
        self._installation = installation
        self._copies = copies
        self.uses_tcx = use_tcx
        self._open_hook: Callable[[int, Direction], Hook] = Tcx if use_tcx else ClassicTc
        self.ids = frozenset(program.id for copy in copies for program in copy)
        self.has_foreign_egress: dict[int, bool] = {}
        """For each interface: True if another program may change outgoing frames after Crier's."""

    def put_first(self, interface: int) -> Position:
        """Attach the program, or move it to the front.  Raises OSError."""
        ingress = self._open_hook(interface, Direction.INGRESS)
        position = self._put_first(ingress, [copy.ingress for copy in self._copies])
        try:
            egress = self._open_hook(interface, Direction.EGRESS)
            self._put_first(egress, [copy.egress for copy in self._copies])
            self.has_foreign_egress[interface] = bool(self._find_foreign(egress.list_programs()))
        except OSError:  # persistence works with the ingress alone
            position = Position.WITHOUT_EGRESS if position is Position.FIRST else position
        # A tcx program of other software runs before any classic filter.
        is_filter_behind_tcx = not self.uses_tcx and has_tcx()
        if is_filter_behind_tcx and self._find_foreign(Tcx(interface, Direction.INGRESS).list_programs()):
            return Position.BEHIND
        return position

    def _put_first(self, hook: Hook, copies: Sequence[Program]) -> Position:
        """Make one of the copies the first program of a hook.  Return the position that it had."""
        listed = hook.list_programs()
        own = [each for each in listed if each.id in self.ids]
        for extra in own[1:]:  # a speaker has ended between attaching one copy and detaching the other
            hook.detach(extra)
        if not own:
            hook.attach(copies[0], self._installation.name)
            return Position.BEHIND if self._find_ahead(hook.list_programs()) else Position.MISSING
        if not (ahead := self._find_ahead(listed)):
            return Position.FIRST
        # Attaching again cannot overtake a classic filter with a lower priority number.  In tcx, all have 0.
        if ahead[0].priority < own[0].priority:
            return Position.BEHIND
        # The new copy comes before the old one goes, so no frame misses both.
        hook.attach(next(copy for copy in copies if copy.id != own[0].id), self._installation.name)
        hook.detach(own[0])
        return Position.OVERTAKEN

    def _find_ahead(self, listed: Sequence[Attached]) -> list[Attached]:
        """Return the programs of other software that get a frame before Crier's."""
        own_index = next((at for at, each in enumerate(listed) if each.id in self.ids), len(listed))
        return self._find_foreign(listed[:own_index])

    def _find_foreign(self, listed: Sequence[Attached]) -> list[Attached]:
        """Return the programs that are not Crier's.  Two installations must not compete for the front."""
        others = [each for each in listed if not each.name.startswith(PREFIX)]  # Crier's are named crier-*
        if not others:
            return []
        # tcx shows no names, so Crier's programs are known only by the IDs in the installations' state files.
        files = [self._installation.state_file, *self._installation.list_other_state_files()]
        known = {number for file in files for number in state_file.read(file).programs}
        return [each for each in others if each.id not in known]

    def detach(self, interface: int) -> None:
        """Remove the program from an interface, which may be gone."""
        self.has_foreign_egress.pop(interface, None)
        for direction in Direction:
            with suppress(OSError):
                hook = self._open_hook(interface, direction)
                for each in hook.list_programs():
                    if each.id in self.ids:
                        hook.detach(each)
