"""The state of this node's interfaces, as the driver passes it to the core.  Does no I/O."""

from __future__ import annotations

import msgspec

from speaker.dataplane.l2.carrier import IPV4, CarrierMonitor
from speaker.dataplane.l2.links import Link
from speaker.dataplane.l2.responder import pack
from speaker.dataplane.l2.subnets import Subnets, parse_subnets
from speaker.ipc.messages import Vip


class LinkState(msgspec.Struct, frozen=True):
    """This node's interfaces, with their subnets and their carriers."""

    links: tuple[Link, ...] = ()
    subnets: Subnets = msgspec.field(default_factory=Subnets)
    carrier: CarrierMonitor = msgspec.field(default_factory=CarrierMonitor)

    def has_failed(self, vip: Vip, now: float) -> bool:
        """Return whether the interfaces of this node for a VIP have failed."""
        address, names = pack(vip.address), None if vip.interfaces is None else frozenset(vip.interfaces)
        if vip.in_subnet:
            return not self.subnets.works(address, names, parse_subnets(vip.subnets))
        # VIPs of both IP versions have the restriction 0, and must not fail together.
        return self.carrier.lost(names, now, len(address) if vip.network_id else IPV4)
