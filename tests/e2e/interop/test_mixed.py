"""Tests clusters of members of hashicorp/memberlist and ours, with all drivers, encryptions and labels.

`go` is a version of hashicorp/memberlist; "python" (trio), "asyncio" and "blocking" are our drivers.
`everything` asserts that all members join, exchange messages, metadata and state, and notice when one leaves,
crashes or returns.  `watch` turns our fast failure detector on.  `in_parallel` parametrizes a test: it runs
for each `wire` (encryption and label), with the versions in `MODULE_FILES` in turn.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.interop.cluster import WIRES, Wire, open_cluster
from tests.e2e.interop.gobuild import MODULE_FILES
from tests.e2e.interop.stage import Programs, in_parallel
from tests.e2e.interop.story import everything


@in_parallel(wire=WIRES, in_turn={"go": MODULE_FILES})
async def test_mixed_cluster(programs: Programs, go: str, wire: Wire) -> None:
    # MetalLB's version, 0.5.1, with our speakers' settings, and the newest with upstream's.
    async with open_cluster(programs, {**wire.start, "watch": go == "0.5.1", "logs": True}) as cluster:
        await everything(cluster, [go, "blocking", "asyncio", "python"])


@pytest.mark.skipif(
    not Path("/proc/net/if_inet6").exists() or " lo\n" not in Path("/proc/net/if_inet6").read_text(),
    reason="this machine has no IPv6 loopback: enable it with sysctl net.ipv6.conf.lo.disable_ipv6=0",
)
@pytest.mark.variants
@in_parallel(go=MODULE_FILES)
async def test_mixed_cluster_over_ipv6(programs: Programs, go: str) -> None:
    async with open_cluster(programs, {"logs": True}, ipv6=True) as cluster:
        await everything(cluster, [go, go, "python", "python"])
