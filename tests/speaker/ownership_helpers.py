"""Helpers for tests of one speaker's `Ownership`, which decides who responds to ARP for a VIP."""

from __future__ import annotations

from collections.abc import Iterable

from speaker.dataplane.ownership.all_vips import Ownership
from speaker.dataplane.ownership.effects import AnnounceTakeover, Effect, ReportEvent, ResolveVip, SendRecord
from speaker.dataplane.ownership.record import NO_RECORD, Record
from speaker.dataplane.peers.metadata import Ability
from speaker.dataplane.peers.sender import Sender
from speaker.dataplane.peers.view import PeerView
from speaker.ipc.connectivity import Connectivity
from speaker.ipc.messages import DesiredState, Vip
from speaker.settings import ConflictPolicy

VIP = "192.0.2.1"
MAC = "02:00:00:00:00:99"
OTHER_HOST, SPEAKER_B, UNKNOWN_SENDER = Sender(MAC), Sender(MAC, "b"), Sender(MAC, certain=False)
SENDERS = (OTHER_HOST, SPEAKER_B, UNKNOWN_SENDER)
CRIER, METALLB = Ability(0), None
"""The abilities of a peer: Crier's may have some, and MetalLB's speaker sends no metadata."""


def desired_state(
    *candidates: str,
    interfaces: tuple[str, ...] | None = None,
    tiers: tuple[int, ...] = (),
    generation: int = 1,
) -> DesiredState:
    return DesiredState(generation, (Vip(VIP, ("ns/svc",), candidates, interfaces=interfaces, tiers=tiers),))


def apply_state(ownership: Ownership, state: DesiredState, now: float) -> list[Effect]:
    """Apply a whole desired state."""
    entries: dict[str, list[Vip]] = {}
    for entry in state.vips:
        if entry.candidates:  # as in `DesiredStateDecoder`
            entries.setdefault(entry.address, []).append(entry)
    changes = {address: tuple(vips) for address, vips in entries.items()}
    changes |= {address: () for address in ownership.addresses() if address not in entries}
    return ownership.apply_changes(changes, now)


def set_reachable(ownership, reachable, now, unable=None, away=None, speakers=None, unheard=frozenset()):
    """Tell `Ownership` which speakers run.  `speakers`: their abilities; by default all are `CRIER`."""
    speakers = dict.fromkeys(reachable, CRIER) if speakers is None else speakers
    speakers = {name: abilities for name, abilities in speakers.items() if abilities is not METALLB}
    running = frozenset({*reachable, ownership.me})
    able = {each: {name for name in running if each in speakers.get(name, Ability(0))} for each in Ability}
    view = PeerView(
        running,
        {name: frozenset(each) for name, each in (unable or {}).items() if each},
        frozenset(away or ()),
        able[Ability.LACKS_KUBE_PROXY] if able[Ability.HAS_KUBE_PROXY] else set(),
        frozenset(unheard),
        away_macs=away or {},
        crier_speakers=frozenset(speakers),
        connectivity=Connectivity.count({*speakers, ownership.me}, running.union(away or ())),
    )
    return ownership.update_members(view, now)


def joined_speaker(
    me: str = "a",
    *candidates: str,
    others: Iterable[str] = (),
    now: float = 0.0,
    policy: ConflictPolicy = ConflictPolicy.DEFEND,
    tiers: tuple[int, ...] = (),
    abilities: Ability | None = CRIER,
) -> Ownership:
    """Return `Ownership` of a speaker that has joined the others and has a desired state.

    `abilities`: those of the other speakers.
    """
    ownership = Ownership(me, has_gossip=True, policy=policy)
    ownership.handle_gossip_start(now - 1.0)
    set_reachable(ownership, set(others), now - 1.0, speakers=dict.fromkeys(others, abilities))
    ownership.handle_first_contact(now - 1.0)
    apply_state(ownership, desired_state(*(candidates or (me,)), tiers=tiers), now)
    return ownership


def receive_record_from(ownership: Ownership, speaker: str, now: float, address: str = VIP) -> list[Effect]:
    """Let `Ownership` learn that another speaker responds for the VIP."""
    before = record_of(ownership, address) or NO_RECORD
    after = Record(before.version + 1, speaker, speaker)
    return ownership.handle_records([(address, after)], now, speaker)


def record_of(ownership: Ownership, address: str = VIP) -> Record | None:
    vip = ownership.vip_state(address)
    return vip.record if vip is not None else None


def actions(effects: Iterable[Effect]) -> list[Effect]:
    """Leave out the reported events, the records, the ARP requests that only speakers of MetalLB need, and
    the gratuitous ARP that follows each takeover.
    """
    omitted = ReportEvent | ResolveVip | SendRecord | AnnounceTakeover
    return [effect for effect in effects if not isinstance(effect, omitted)]


def record_receivers(effects: Iterable[Effect]) -> list[str | None]:
    """Return the speakers that get the record of the VIP; None stands for all."""
    return [effect.speaker for effect in effects if isinstance(effect, SendRecord)]


def events(effects: Iterable[Effect]) -> list[tuple[str, str]]:
    """Return the name and the MAC address of each reported event."""
    return [(effect.what, effect.mac) for effect in effects if isinstance(effect, ReportEvent)]


def phase_of(ownership: Ownership, address: str = VIP) -> type:
    vip = ownership.vip_state(address)
    assert vip is not None
    return type(vip.phase)
