"""Builds the history of each address from the ARP and NDP frames of a capture, in bounded memory."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final, NamedTuple

from crier_cli.wire.copies import CopyFilter, Lan
from crier_cli.wire.dissect import Sighting
from crier_cli.wire.frames import NeighborFrame
from crier_cli.wire.owners import Change, Conflict, Owner, OwnerHistory
from crier_cli.wire.requests import RequestHistory, Silence

MAX_ADDRESSES: Final = 20_000
"""Limit for the addresses, and for the hosts.  Requests fill only half of it, so a scan hides no owner."""


@dataclass(frozen=True, slots=True)
class AddressHistory:
    """What a capture shows about one address in one LAN.  `crier decode --json` prints it."""

    address: str
    vlans: tuple[int, ...]
    interface: int | None
    vni: int | None
    requests: int
    probes: int
    owners: list[Owner]
    changes: list[Change]
    conflicts: list[Conflict]
    unanswered: list[Silence]
    omitted_events: int


class _Tracked(NamedTuple):
    """The state of one address while the capture is read."""

    owners: OwnerHistory
    requests: RequestHistory


class CaptureHistory:
    """Takes the frames of a capture in their order."""

    def __init__(self) -> None:
        self.frames = 0
        self.frames_over_limit = 0
        self.host_addresses: dict[str, str] = {}
        """By MAC address, the IP address from which a host asks.  People know their nodes by that."""
        self._copies = CopyFilter()
        self._tracked: dict[tuple[str, Lan], _Tracked] = {}
        self._first_replier: dict[str, str] = {}
        """By requester, the sender of the first reply to it."""
        self._visible_requesters: set[str] = set()
        """Those whose replies the capture has, whoever sends them."""

    def add(self, sighting: Sighting) -> None:
        for lan, frame in self._copies.add(sighting):
            self._record(lan, frame)

    def finish(self, end: float) -> list[AddressHistory]:
        """Return the histories, sorted by address.  `end`: the time of the capture's last frame."""
        for lan, frame in self._copies.flush():
            self._record(lan, frame)
        histories = [self._finish_address(address, lan, end) for address, lan in self._tracked]
        histories.sort(key=lambda each: (":" in each.address, int(ip_address(each.address)), each.vlans))
        return histories

    def _record(self, lan: Lan, frame: NeighborFrame) -> None:
        self.frames += 1
        is_claim = frame.kind in ("reply", "announcement")
        key = frame.address, lan
        if key not in self._tracked:
            if len(self._tracked) >= (MAX_ADDRESSES if is_claim else MAX_ADDRESSES // 2):
                self.frames_over_limit += 1
                return
            self._tracked[key] = _Tracked(OwnerHistory(), RequestHistory())
        owners, requests = self._tracked[key]
        if frame.kind == "announcement":
            owners.add_claim(frame)
        elif frame.kind == "reply":
            owners.add_claim(frame, rival_mac=requests.add_reply(frame))
            self._note_replier(frame)
        else:
            requests.add_request(frame, owners.last_claimed_mac)
            if frame.kind == "request" and len(self.host_addresses) < MAX_ADDRESSES:
                self.host_addresses.setdefault(frame.mac, frame.requester)

    def _note_replier(self, reply: NeighborFrame) -> None:
        """Note who replies to whom.  Only the requester's port, or a mirror, has the replies of two hosts."""
        if len(self._first_replier) < MAX_ADDRESSES:
            self._first_replier.setdefault(reply.requester, reply.source_mac)
        if self._first_replier.get(reply.requester, reply.source_mac) != reply.source_mac:
            self._visible_requesters.add(reply.requester)

    def _finish_address(self, address: str, lan: Lan, end: float) -> AddressHistory:
        owners, requests = self._tracked[address, lan]
        owners.settle()
        requests.finish(end)
        silences = [each for each in requests.silences if not _is_self_check(each, owners.owners)]
        for silence in silences:
            has_seen_owner_reply = self._first_replier.get(silence.requester) == silence.owner_mac
            silence.replies_visible = has_seen_owner_reply or silence.requester in self._visible_requesters
        return AddressHistory(
            address=address,
            vlans=lan.vlans,
            interface=lan.interface,
            vni=lan.vni,
            requests=requests.requests,
            probes=requests.probes,
            owners=list(owners.owners.values()),
            changes=owners.changes,
            conflicts=owners.conflicts,
            unanswered=silences,
            omitted_events=owners.omitted_events + requests.omitted_events,
        )


def _is_self_check(silence: Silence, owners: Mapping[str, Owner]) -> bool:
    """Return whether the owner or its stand-in has asked.  They look for a duplicate, and expect no reply."""
    first_owner_mac = next(iter(owners), "")  # a capture can begin with a self-check
    owner = owners.get(silence.owner_mac or first_owner_mac)
    return owner is not None and silence.requester_mac in (owner.mac, *owner.proxies)
