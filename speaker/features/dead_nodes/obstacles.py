"""Finds out whether the rules for dead nodes can take effect on this node."""

from __future__ import annotations

import trio

from crier.inspect.speaker_documents import NetfilterUse
from speaker.controlplane.feature import Context
from speaker.installation import Installation
from speaker.netfilter_bypass import find_netfilter_use


async def is_bypassed(context: Context) -> bool:
    """Return True if this node's Service traffic may be translated before netfilter sees it.

    Beside another tc program, that includes a node that has had no such traffic lately.
    """
    if (addresses := context.dataplane.addresses) is None:
        return False
    installation = Installation.of(context.settings)
    use = await trio.to_thread.run_sync(find_netfilter_use, installation, addresses, abandon_on_cancel=True)
    return use is NetfilterUse.NOT_SEEN
