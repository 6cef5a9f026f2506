"""Defines the JSON document `/status` of the speaker without Kubernetes."""

from __future__ import annotations

import msgspec


class Majority(msgspec.Struct, frozen=True):
    reachable: int
    needed: int
    peers: int


class StandaloneVip(msgspec.Struct, frozen=True):
    address: str
    check: str
    """`ok`, or why the health check fails."""
    candidates: tuple[str, ...]
    owner: str | None
    answering: bool
    claimed_by: str


class StandaloneDocument(msgspec.Struct, frozen=True):
    node: str
    version: str
    joined: bool
    majority: Majority
    members: list[dict[str, object]]
    """The fields of `MemberStatus` by their Python names: encoded directly, `away` would be `living`."""
    vips: list[StandaloneVip]
