"""A speaker whose role is MetalLB's, and so may not read Cilium's DaemonSet.

`find_dropping_cilium` returns the version of a Cilium that would cut a node off whose address is a VIP.
"""

from unittest.mock import AsyncMock, MagicMock

from crier.kube.errors import Forbidden
from speaker.features.node_entries.cilium import find_dropping_cilium


async def test_a_speaker_without_the_permission_reports_no_cilium_instead_of_failing(autojump_clock):
    api = MagicMock(get=AsyncMock(side_effect=Forbidden(403, "Forbidden", "daemonsets.apps is forbidden")))
    assert await find_dropping_cilium(api) == ""
