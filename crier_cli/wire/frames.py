"""An ARP or NDP frame as plain data, and its description."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, TypeAlias

from msgspec import Struct

Kind: TypeAlias = Literal["request", "probe", "reply", "announcement"]
"""A probe is duplicate address detection.  An announcement is a gratuitous ARP or an unsolicited NA."""


class NeighborFrame(Struct, frozen=True, gc=False):
    """One ARP or NDP frame.  MAC addresses are in lower case."""

    at: float
    """Seconds since 1970."""
    kind: Kind
    address: str
    """The IP address that is claimed or requested."""
    mac: str
    """The MAC address that is claimed, or that asks."""
    source_mac: str = ""
    """The sender of the frame.  It differs from `mac` in a stand-in's proxy ARP."""
    requester: str = ""
    """The IP address that asks, or that gets the reply."""
    vlans: tuple[int, ...] = ()
    """The VLAN IDs, the outer one first."""


def describe_frame(frame: NeighborFrame, names: Mapping[str, str]) -> str:
    """Return a line about the frame, without its time.  `names` has the nodes' names by MAC address."""
    is_ndp = ":" in frame.address
    protocol = "NDP" if is_ndp else "ARP"
    if frame.kind == "probe":
        return f"{protocol} probe: {names.get(frame.mac, frame.mac)} asks whether {frame.address} is in use"
    if frame.kind == "request":
        requester = names.get(frame.mac) or frame.requester or frame.mac
        return f"{protocol} request: {requester} asks for {frame.address}"
    announcement = "unsolicited NA" if is_ndp else "gratuitous ARP"
    title = f"{protocol} reply" if frame.kind == "reply" else announcement
    owner = f"{names[frame.mac]} ({frame.mac})" if frame.mac in names else frame.mac
    text = f"{title}: {frame.address} is at {owner}"
    if frame.source_mac not in ("", frame.mac):
        text += f", sent by {names.get(frame.source_mac, frame.source_mac)}"
    return text
