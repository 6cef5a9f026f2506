"""Judges whether the BPF program of connection persistence works, from the results of `hook_watch.py`.

The program forwards packets of open connections to the node that has them, and must see each frame before the
programs of network plugins.  `hook_watch.py` attaches it to the tc ingress and egress of each LAN interface,
and injects a test frame there.  This module does no I/O.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec import Struct

from crier.documents.bpf_problems import BpfProblem, ProblemCode
from speaker.features.persistence.kernel.attachments import Position
from speaker.ipc.messages import LanLink


class Result(NamedTuple):
    """The state of the program at one interface, or at one port of a bridge."""

    link: LanLink
    """The LAN interface.  All ports of a bridge have the bridge here."""
    position: Position | OSError
    """The program's place among those on the interface, or the error of attaching it."""
    is_reached: bool
    """True if a test frame has reached the program."""


class HookResults(Struct, frozen=True):
    """The results of the test frames at each interface to which the BPF program is attached."""

    results: tuple[Result, ...] = ()

    @property
    def has_seen_test_frame(self) -> bool:
        return any(each.is_reached for each in self.results)

    @property
    def has_failed(self) -> bool:
        """True if the program cannot be attached to any interface."""
        return bool(self.results) and all(isinstance(each.position, OSError) for each in self.results)

    def find_problem(self) -> BpfProblem | None:
        """Return why frames of some interface miss the program; None if no frames do."""
        # one port of a bridge is enough, because others may be down
        reached = {each.link for each in self.results if each.is_reached}
        for link, position, _ in self.results:
            if isinstance(position, OSError):
                text = f"the BPF program cannot be attached to {link.name}: {position.strerror}"
                return BpfProblem(ProblemCode.NOT_ATTACHED, text)
            if position is Position.BEHIND:
                text = f"another program gets the frames of {link.name} before Crier's"
                return BpfProblem(ProblemCode.BEHIND_OTHER_PROGRAM, text)
            if link not in reached:
                text = f"a test frame does not reach the BPF program on {link.name}"
                return BpfProblem(ProblemCode.NOT_REACHED, text)
            if position is Position.WITHOUT_EGRESS:
                text = f"the BPF program does not see the frames that leave {link.name}"
                return BpfProblem(ProblemCode.NO_EGRESS_HOOK, text)
        return None
