"""Tells a reboot of the node from an upgrade of its speaker.  Both begin with SIGTERM.

In an upgrade, the node goes on serving, and keeps its VIPs and routes.  In a reboot, its pods end, but its
kernel may reply for a minute.  The sign of a reboot is that the kubelet or kube-proxy ends, too.  Each of the
speaker's two processes checks that by itself, because systemd sends the signal to both.  If these programs
end later, the peers notice it (`dataplane/peers/reboots.py`).
"""

from __future__ import annotations

from typing import Final

import trio

from crier.net.tcp_check import LOOPBACK_ADDRESSES, find_connect_error

SIGNAL_SPREAD: Final = 0.3
"""Seconds by which another program may get its SIGTERM later than the speaker."""
PEER_DELAY: Final = 0.1
"""Seconds after the handover by which the peers have checked this node's ports."""
KUBELET_HEALTH_PORT: Final = 10248
_CONNECT_TIMEOUT, _REPLY_TIMEOUT = 5.0, 1.0


class RebootCheck:
    """Watches only programs that it has seen run, so that in doubt a stop is an upgrade."""

    def __init__(self) -> None:
        self._has_kubelet = False

    async def find_kubelet(self) -> None:
        """Look for the kubelet's health port.  Call this at the start."""
        for host in LOOPBACK_ADDRESSES:
            self._has_kubelet |= await find_connect_error(host, KUBELET_HEALTH_PORT, _CONNECT_TIMEOUT) is None

    async def is_reboot(self, *, has_kube_proxy: bool, delay: float = SIGNAL_SPREAD) -> bool:
        if not (self._has_kubelet or has_kube_proxy):
            return False
        # The data plane has no other use for an HTTP library, which would cost memory all the time.
        from crier.net.kube_proxy import HEALTH_PORT, get_from_loopback

        async def has_ended(port: int) -> bool:
            # An open port proves nothing, because a process takes a while to exit on a busy node.
            return (await get_from_loopback(port, "/healthz")).state == "absent"

        await trio.sleep(delay)
        with trio.move_on_after(_REPLY_TIMEOUT):
            if has_kube_proxy and await has_ended(HEALTH_PORT):
                return True
            return self._has_kubelet and await has_ended(KUBELET_HEALTH_PORT)
        return False
