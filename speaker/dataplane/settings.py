"""The settings of the data plane's core.  They do not change while the speaker runs."""

from __future__ import annotations

import msgspec

from memberlist.failover_time import DEFAULT_FAILOVER_TIME
from speaker.settings import ConflictPolicy, Settings


class DataPlaneSettings(msgspec.Struct, frozen=True):
    """Each field has the value of the speaker's flag of that name.  Times are seconds; 0 means off."""

    node_name: str
    conflict_policy: ConflictPolicy = ConflictPolicy.DEFEND
    """What to do if another host uses a VIP."""
    probe_time: float = 0.0
    """Duration of the ARP probes for a new VIP.  The flag is in milliseconds."""
    self_check_interval: float = 0.0
    """Time between two ARP requests for each VIP, which test who replies."""
    stand_in_time: float = 0.0
    """How long a node keeps its VIPs without its speaker, while a peer does proxy ARP for it."""
    failover_time: float = DEFAULT_FAILOVER_TIME
    """Target time from a node's failure until other nodes take its VIPs."""
    metallb_election: bool = False
    """True if owners are elected by MetalLB's hash alone, without the controller's placement."""
    balance: bool = False
    """True if the owner of a VIP passes a part of the new connections on to other nodes."""
    hiccup_time: float = 0.0
    """For how long a node's silence causes only steps that can be undone."""
    connection_wait: float = 0.0
    """For how long a silent node may only have paused."""

    @classmethod
    def from_flags(cls, flags: Settings) -> DataPlaneSettings:
        return cls(
            node_name=flags.node_name,
            conflict_policy=flags.conflict_policy,
            probe_time=flags.probe_time / 1000,
            self_check_interval=flags.self_check_interval,
            stand_in_time=flags.stand_in_time,
            failover_time=flags.failover_time,
            metallb_election=flags.metallb_election,
            balance=flags.balance,
            hiccup_time=flags.hiccup_time,
            connection_wait=flags.connection_wait,
        )
