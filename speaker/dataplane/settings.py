"""The settings of the data plane's core.  They do not change while the speaker runs."""

from __future__ import annotations

import msgspec

from memberlist.failover_time import DEFAULT_FAILOVER_TIME
from speaker.settings import ConflictPolicy, Settings


class DataPlaneSettings(msgspec.Struct, frozen=True):
    """Each field stands for the speaker's flag of that name.  Times are seconds, and 0 disables a feature."""

    node_name: str
    conflict_policy: ConflictPolicy = ConflictPolicy.DEFEND
    probe_time: float = 0.0
    self_check_interval: float = 0.0
    stand_in_time: float = 0.0
    failover_time: float = DEFAULT_FAILOVER_TIME
    metallb_election: bool = False
    balance: bool = False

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
        )
