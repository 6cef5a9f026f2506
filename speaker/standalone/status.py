"""Defines the JSON document `/status` of the speaker without Kubernetes."""

from __future__ import annotations

import msgspec


class Majority(msgspec.Struct, frozen=True):
    """How many of the configured `peers` are `reachable`, and how many are `needed` to own a VIP."""

    reachable: int
    needed: int
    peers: int


class StandaloneVip(msgspec.Struct, frozen=True):
    """The state of one VIP, as this machine sees it."""

    address: str
    check: str
    """`ok`, or why the health check fails."""
    candidates: tuple[str, ...]
    """The machines that may own the VIP, the preferred one first."""
    owner: str | None
    answering: bool
    """True if this machine responds to ARP or NDP for the VIP."""
    claimed_by: str
    """The MAC address of another host that has used the VIP lately; "" if there is none."""


class StandaloneDocument(msgspec.Struct, frozen=True):
    """The whole document: this machine, its gossip members and the VIPs."""

    node: str
    version: str
    joined: bool
    """True once this machine has reached a peer, or has stopped waiting for one."""
    majority: Majority
    members: list[dict[str, object]]
    """The gossip members: the fields of `MemberStatus`, by their Python names and not their encoded ones."""
    vips: list[StandaloneVip]
