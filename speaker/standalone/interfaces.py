"""Chooses the interface that announces a VIP, for the speaker without Kubernetes.  Does no I/O.

It is the interface in the VIP's subnet.  The *default* interface, that of `--interface` or else that of this
machine's address in `--peers`, goes first among several, and also announces the VIPs outside all subnets.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from speaker.dataplane.l2.links import Subnet
from speaker.standalone.kernel import Address


class Choice(NamedTuple):
    """The interface of a VIP."""

    interface: str
    is_in_subnet: bool
    """False if no interface of this machine is in the VIP's subnet."""


def choose_interface(
    vip: Address, subnets: Mapping[Subnet, Sequence[str]], default: str, *, is_named: bool, has_failed: bool
) -> Choice:
    """Return the interface of a VIP.

    Args:
        subnets: the interfaces in each of this machine's subnets, the best first.
        is_named: True if the user has named the default interface.
        has_failed: True if the default interface has no carrier.
    """
    of_version = [subnet for subnet in subnets if subnet.size == len(vip.packed)]
    containing = [subnet for subnet in of_version if subnet.contains_any([vip.packed])]
    if is_named:
        own = [subnet for subnet in of_version if default in subnets[subnet]]
        # Without an address, only the user knows its LAN.
        if not own or any(subnet in containing for subnet in own):
            return Choice(default, is_in_subnet=True)
    if not containing:
        return Choice(default, is_in_subnet=False)
    names = subnets[max(containing, key=lambda subnet: subnet.prefix)]
    # Gossip usually fails with the default interface, and the peers then take all VIPs.  So all fail with it.
    return Choice(default if has_failed or default in names else names[0], is_in_subnet=True)
