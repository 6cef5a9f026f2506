"""Parses the parts of FRR's `show running-config` that Crier has written.  Does no I/O.

`FrrBackend` compares the result with the wanted configuration, and sends only the difference.  Prefixes that
go to the same peers with the same attributes form a *class*.  Here, 192.0.2.10/32 has class 7, whose tag (a
mark inside FRR, which several classes can share) lets it pass to the peer router-a:

    router bgp 64512
     network 192.0.2.10/32 route-map crier-class-7
    route-map crier-class-7 permit 10
     set tag 42
    route-map crier-out-router-a permit 1
     match tag 42
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

from speaker.controlplane.bgp.frr.render import Neighbor

_ROUTER: Final = re.compile(r"router bgp (\d{1,10})(?: vrf (\S+))?")
_NEIGHBOR: Final = re.compile(r"neighbor (\S+) (?:interface )?remote-as ")
_DESCRIPTION: Final = re.compile(r"neighbor (\S+) description (.+)")
_NETWORK: Final = re.compile(r"network (\S+) route-map crier-class-(\d{1,10})")
_OUT: Final = re.compile(r"route-map (crier-out-\S+) permit (\d{1,5})")
_ANY_OUT: Final = re.compile(r"route-map (crier-out-\S+) ")
_CLASS: Final = re.compile(r"route-map crier-class-(\d{1,10}) permit")
_TAG: Final = re.compile(r"match tag (\d{1,10})")
_SET_TAG: Final = re.compile(r"set tag \d{1,10}")
_SET_METRIC: Final = re.compile(r"set metric (\d{1,10})")
_PROFILE: Final = re.compile(r"profile (crier-bfd-\S+)")


@dataclass(slots=True)
class RunningRouter:
    """The `router bgp` section of one VRF."""

    asn: int
    lines: set[str] = field(default_factory=set)
    neighbors: dict[str, str] = field(default_factory=dict)
    """The description of each neighbor, by its address or interface.  Crier did not configure all of them."""
    sent: dict[str, Neighbor] = field(default_factory=dict)
    """The neighbors that this process has sent to FRR, by address or interface.  Parsing leaves it empty."""
    networks: dict[str, int] = field(default_factory=dict)
    """For each prefix that Crier announces, the number of its class."""


@dataclass(slots=True)
class RunningConfig:
    """The parts of FRR's configuration that Crier uses."""

    lines: set[str] = field(default_factory=set)
    """The lines of FRR's configuration that are outside of all sections."""
    routers: dict[str, RunningRouter] = field(default_factory=dict)
    """The `router bgp` section of each VRF."""
    classes: set[int] = field(default_factory=set)
    """The numbers of Crier's classes."""
    out_maps: dict[str, dict[int, int]] = field(default_factory=dict)
    """For each outgoing route-map, the tag that each entry matches, by the entry's sequence number."""
    profiles: dict[str, tuple[str, ...] | None] = field(default_factory=dict)
    """The lines of Crier's BFD profiles by their names; None for those that this process has not sent."""
    meds: dict[tuple[str, int], int] = field(default_factory=dict)
    """The MED that an entry of an outgoing route-map sets, by the map's name and the sequence number."""


def parse_bgpd(text: str) -> RunningConfig:
    """Parse the output of `show running-config` in bgpd."""
    running = RunningConfig()
    # The open section is at most one of these: `router bgp`, an entry of an outgoing route-map (its name and
    # sequence number), or the route-map of a class (its number; 0 for none).
    router: RunningRouter | None = None
    out_entry: tuple[str, int] | None = None
    class_number = 0
    for raw in text.splitlines():
        line = raw.strip()
        if raw == line:  # a line without indentation opens or closes a section
            router, out_entry, class_number = None, None, 0
            if match := _ROUTER.fullmatch(line):
                router = running.routers.setdefault(match[2] or "", RunningRouter(int(match[1])))
            elif match := _OUT.fullmatch(line):
                out_entry = (match[1], int(match[2]))
                # The next line should replace this 0 by the tag.  An entry without a tag would match all
                # prefixes.  No class has the tag 0, so such an entry is removed.
                running.out_maps.setdefault(match[1], {})[int(match[2])] = 0
            elif match := _ANY_OUT.match(line):
                running.out_maps.setdefault(match[1], {})
            elif match := _CLASS.match(line):
                class_number = int(match[1])
            else:
                running.lines.add(line)
        elif router is not None:
            _router_line(router, line)
        elif out_entry is not None and (match := _TAG.fullmatch(line)):
            out_map, sequence_number = out_entry
            running.out_maps[out_map][sequence_number] = int(match[1])
        elif out_entry is not None and (match := _SET_METRIC.fullmatch(line)):
            running.meds[out_entry] = int(match[1])
        elif class_number and _SET_TAG.fullmatch(line):
            # A class counts only with its tag.  Otherwise it is incomplete, and is sent again.
            running.classes.add(class_number)
    return running


def _router_line(router: RunningRouter, line: str) -> None:
    if match := _NETWORK.fullmatch(line):
        router.networks[match[1]] = int(match[2])
    elif match := _NEIGHBOR.match(line):
        router.neighbors.setdefault(match[1], "")
    elif match := _DESCRIPTION.fullmatch(line):
        router.neighbors[match[1]] = match[2]
    else:
        router.lines.add(line)


def parse_bfdd(text: str) -> set[str]:
    """Return the names of Crier's profiles in bfdd's `show running-config`."""
    return {match[1] for line in text.splitlines() if (match := _PROFILE.fullmatch(line.strip()))}
