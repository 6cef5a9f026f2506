"""Asks the data plane to ping the gossip ports of other speakers, as a test for `crier doctor`.

This class runs in the control plane, which does not load the gossip library.  So it sends each request to the
data plane and waits for the result.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from speaker.ipc.messages import MemberPinged, PingMember


class PingRequests:
    """Sends `PingMember` requests to the data plane, and matches the results to their callers."""

    def __init__(self, send: Callable[[PingMember], None]) -> None:
        """Start without requests.  `send` passes a message to the data plane."""
        self._send = send
        self._waiting: dict[trio.MemorySendChannel[MemberPinged], PingMember] = {}
        """For each waiting caller, the channel for its result, and its request."""

    async def ping(self, member: PingMember) -> MemberPinged:
        """Return the result.  Call it with a timeout, because the data plane drops excess requests."""
        sender, receiver = trio.open_memory_channel[MemberPinged](1)
        self._waiting[sender] = member
        try:
            self._send(member)
            return await receiver.receive()
        finally:
            self._waiting.pop(sender, None)

    def handle(self, result: MemberPinged) -> None:
        """Pass a result of the data plane to all callers that wait for this member."""
        for sender in [each for each, member in self._waiting.items() if member == result.member]:
            del self._waiting[sender]
            sender.send_nowait(result)
