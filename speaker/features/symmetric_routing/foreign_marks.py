"""Finds the fwmarks that other programs on the node use, by their routing rules.  Does no I/O.

Symmetric routing gives each gateway a number, and marks packets with it.  A routing rule sees only a packet's
mark, not who has set it.  So a gateway must not get a number whose mark another program sets, or that
program's packets would leave by the gateway.

Symmetric routing sends the replies from a pool's VIPs by the pool's gateway.  `Marks.encode` turns a
gateway's number into its mark, which lies within the bits of `Marks.gateway_mask`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from crier.net.policy_routing import Rule
from speaker.features.symmetric_routing.marks import Marks

MAX_NUMBERS: Final = 256
"""Limit for the gateway numbers that are checked.  A wide mask has millions, and the lowest ones are used."""


class _Program(NamedTuple):
    name: str
    other_marks: tuple[int, ...]
    """The packet and conntrack marks that it sets, but that its rule does not show."""


_PROGRAMS_BY_RULE: Final = {
    (0x1BD00, 0xFFFF_FFFF): _Program("NetBird", (0x1BD10, 0x1BD20)),
    (0x40, 0x60): _Program("KubeSpan", (0x20,)),
}
"""Known programs, by the fwmark and the mask of their rule."""


def find_conflicting_numbers(foreign_rules: Iterable[Rule], marks: Marks) -> dict[int, str]:
    """Return the gateway numbers that must stay unused, each with the program and the mark that takes it."""
    taken: dict[int, str] = {}
    for fwmark, fwmask in sorted({(rule.fwmark, rule.fwmask) for rule in foreign_rules if rule.fwmark}):
        program = _PROGRAMS_BY_RULE.get((fwmark, fwmask), _Program("another program", ()))
        # The program's marks, as Crier's rules would see them.
        values = {mark & marks.gateway_mask for mark in (fwmark, *program.other_marks)}
        # A rule that tests only some of the bits shows that its program uses them as flags.
        flags = fwmask & marks.gateway_mask if marks.gateway_mask & ~fwmask else 0
        user = f"{program.name} uses fwmark {fwmark:#x}/{fwmask:#x}"
        for number in range(1, min(marks.max_gateways, MAX_NUMBERS) + 1):
            if marks.encode(number) in values or marks.encode(number) & flags:
                taken.setdefault(number, user)
    return taken
