"""Finds the speaker that uses a MAC address.

Crier's speakers report their MAC addresses in their gossip metadata.  MetalLB's speakers do not.  But if
they are on the same network as this node, the kernel's ARP table has their MAC addresses.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from crier.net.ethernet import render_mac
from speaker.dataplane.peers.sender import Sender

ARP_TABLE: Final = Path("/proc/net/arp")
MAX_SIZE: Final = 1 << 20
"""Largest number of bytes that are read from the kernel's ARP table."""
CACHE_TIME: Final = 1.0
"""Seconds until the ARP table may be read again, so that a flood of frames does not cause many readings."""

_MIN_COLUMNS: Final = 4


class MemberMacs(Struct, frozen=True):
    """The MAC addresses of another member of the gossip cluster."""

    name: str
    address: str
    macs: tuple[bytes, ...]
    """The member's MAC addresses; empty if its speaker does not report them."""
    has_left: bool = False


class MacTable(Struct):
    """Maps MAC addresses to speakers, to tell a peer's frame from the frame of a foreign host."""

    path: Path = ARP_TABLE
    has_gossip: bool = True
    """False if no speaker can report its MAC addresses.  Then any sender may be one."""
    _names: Mapping[bytes, str] = field(default_factory=dict)
    """Names of the speakers, by the MAC addresses that they report."""
    _reported: frozenset[str] = frozenset()
    """The keys of `_names` as text."""
    _unreported: tuple[MemberMacs, ...] = ()
    """The members that report no MAC address, and must be looked up in the ARP table."""
    _resolved: Mapping[bytes, str] = field(default_factory=dict)
    """Names of the speakers that were found in the ARP table, by MAC address."""
    _all_resolved: bool = False
    """True if the ARP table has all of these members that have not left.  Only then is a sender with an
    unknown MAC address certainly no speaker.
    """
    _read_at: float = -float("inf")

    def update(self, peers: Iterable[MemberMacs]) -> None:
        """Apply the current members of the gossip cluster."""
        peers = tuple(peers)
        self._names = {mac: peer.name for peer in peers for mac in peer.macs}
        self._reported = frozenset(map(render_mac, self._names))
        self._unreported = tuple(peer for peer in peers if not peer.macs)
        self._read_at = -float("inf")

    def is_speaker(self, mac: str) -> bool:
        """Return whether a member reports this MAC address."""
        return mac in self._reported

    def identify(self, mac: bytes, now: float) -> Sender:
        """Return the speaker or other host that uses this MAC address."""
        name = self._names.get(mac)
        if name is not None or not self._unreported:
            return Sender(render_mac(mac), name, certain=self.has_gossip)
        if now - self._read_at >= CACHE_TIME:
            self._resolve()
            self._read_at = now
        name = self._resolved.get(mac)
        return Sender(render_mac(mac), name, certain=name is not None or self._all_resolved)

    def _resolve(self) -> None:
        try:
            with self.path.open("rb") as file:
                table = parse_arp_table(file.read(MAX_SIZE).decode("ascii", "replace"))
        except OSError:
            table = {}
        macs = [(table.get(peer.address), peer) for peer in self._unreported]
        self._resolved = {bytes.fromhex(mac.replace(":", "")): peer.name for mac, peer in macs if mac}
        self._all_resolved = all(mac for mac, peer in macs if not peer.has_left)


def parse_arp_table(text: str) -> dict[str, str]:
    """Return the MAC addresses by IPv4 address from `/proc/net/arp` (proc(5))."""
    macs: dict[str, str] = {}
    for line in text.splitlines()[1:]:
        columns = line.split()
        # The fourth column is the MAC address.  Skip link types with addresses of another length.
        if len(columns) < _MIN_COLUMNS or len(columns[3]) != len(render_mac(bytes(6))):
            continue
        try:
            mac = bytes.fromhex(columns[3].replace(":", ""))
        except ValueError:
            continue
        if any(mac):  # zero until the neighbor has answered
            macs[columns[0]] = render_mac(mac)
    return macs
