"""The default and the range of `--failover-time` as users write them, for all programs that have the flag."""

from __future__ import annotations

from typing import Final

from memberlist.failover_time import DEFAULT_FAILOVER_TIME, MAX_FAILOVER_TIME, MIN_FAILOVER_TIME

DEFAULT: Final = f"{1000 * DEFAULT_FAILOVER_TIME:g}ms"
MINIMUM: Final = f"{1000 * MIN_FAILOVER_TIME:g}ms"
MAXIMUM: Final = f"{MAX_FAILOVER_TIME:g}s"
