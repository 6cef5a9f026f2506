"""Simulated speakers in virtual time, of which one has all VIPs.

`crash` and `stop` end only a speaker, and `power_off` its node.  `owners(vip)` are the nodes that get the
packets, and `responders(vip)` the speakers that reply to ARP.
"""

from __future__ import annotations

from msgspec.structs import replace

from crier.inspect.reader import LAN_CHECKERS
from speaker.dataplane.ownership.effects import AnnounceTakeover
from speaker.ipc.messages import Vip
from tests.speaker.speaker_simulation import SpeakerSimulation

VIP = "192.0.2.1"


class Cluster(SpeakerSimulation):
    """Speakers n0, n1 and so on.  n0 has all VIPs, and n1 would get them all."""

    def __init__(self, size=3, vips=1, candidates=None, seed=1, **options) -> None:
        self._candidates, self.takeovers = candidates, []
        self.outside: set[str] = set()
        """Nodes that take part in gossip, but are on another LAN."""
        options = {"stand_in_time": 300.0, "equal": True} | options
        super().__init__(seed=seed, size=size, vips=vips, **options)
        self.run(10.0)
        for speaker in self.speakers.values():  # as if a minute had passed
            for vip in speaker.answering:
                speaker.announcements.stop(vip)
        self.forget()

    def forget(self) -> None:
        for record in (self.outages, self.arp_frames, self.takeovers, self.last_heard):
            record.clear()

    def _make_vips(self, count, tiers):
        names = tuple(self._candidates or self._names)
        addresses = (f"192.0.2.{number + 1}" for number in range(count))
        return tuple(
            Vip(each, ("ns/svc",), names, ("eth0",), tiers=tiers, in_subnet=True) for each in addresses
        )

    def _perform_on_lan(self, speaker, effect) -> None:
        if isinstance(effect, AnnounceTakeover):
            self.takeovers.append(speaker.name)
        super()._perform_on_lan(speaker, effect)

    def _ping_node(self, speaker, target) -> None:
        if speaker.name not in self.outside:
            super()._ping_node(speaker, target)

    def restart(self, name="n0") -> None:
        self.stop(name)
        self.run(3.0)
        self.start(name)
        self.run(3.0)

    def hiccup(self, name="n1", seconds=1.0) -> None:
        self.unplug(name)
        self.run(seconds)
        self.heal()
        self.run(5.0)

    def fail_owner(self) -> None:
        self.power_off("n0")

    def run_status(self) -> None:
        for speaker in list(self.speakers.values())[-LAN_CHECKERS:]:
            speaker.core.self_checks.check_on_request([vip.address for vip in self.state.vips], self.now)
            self._arm(speaker)


def set_only_pod_node(lan, name):
    vips = tuple(replace(vip, only_pod_node=name) for vip in lan.state.vips)
    lan.state = replace(lan.state, generation=lan.state.generation + 1, vips=vips)
    lan.set_leaving()  # sends the state
