"""Checks, before a member list is merged, that the protocol versions of all members are compatible."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from memberlist.wire.messages import State

Claim: TypeAlias = tuple[str, int, bytes]
"""Name, state and announced versions of a member.  The versions are six bytes, called `vsn`."""


def incompatible(claims: Iterable[Claim]) -> str | None:
    """Return None if all members can form one cluster, else the reason why not.

    The current version of each member must lie in the ranges of all living members.  A member without
    versions counts as version 0.  These are the rules of hashicorp/memberlist.
    """
    claims = list(claims)
    alive = [vsn for _, state, vsn in claims if state == State.ALIVE and len(vsn) >= 6]
    # `vsn` has the lowest, highest and current version: from byte 0 for the protocol, from byte 3 for the
    # application, which hashicorp/memberlist calls the delegate.
    for layer, offset in (("protocol", 0), ("delegate", 3)):
        low = max((vsn[offset] for vsn in alive), default=0)
        high = min((vsn[offset + 1] for vsn in alive), default=255)
        for name, _, vsn in claims:
            current = vsn[offset + 2] if len(vsn) >= 6 else 0
            if not low <= current <= high:
                return f"{name} speaks {layer} version {current}, the cluster needs {low} to {high}"
    return None
