"""Tells a reboot of the node from an upgrade of its speaker.  Both begin with SIGTERM.

In an upgrade, the node goes on serving, and keeps its VIPs and routes.  In a reboot, its pods end, but its
kernel may reply for a minute.  The sign of a reboot is that the kubelet ends, too.  kube-proxy counts only
where no kubelet is visible, because it has updates of its own.  Each of the speaker's two processes checks
that by itself, because systemd sends the signal to both.  If the kubelet ends later, the peers notice it
(`dataplane/peers/reboots.py`).

The sign is a guess, so it moves VIPs and routes, but closes no connection.
"""

from __future__ import annotations

from typing import Final

import trio

from crier.net.tcp_check import LOOPBACK_ADDRESSES, find_connect_error

SIGNAL_SPREAD: Final = 0.3
"""Seconds by which another program may get its SIGTERM later than the speaker."""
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

    async def is_reboot(self, *, has_kube_proxy: bool) -> bool:
        if not (self._has_kubelet or has_kube_proxy):
            return False
        # The data plane has no other use for an HTTP library, which would cost memory all the time.
        from crier.net.kube_proxy import HEALTH_PORT, get_from_loopback

        await trio.sleep(SIGNAL_SPREAD)
        with trio.move_on_after(_REPLY_TIMEOUT):
            # An open port proves nothing, because a process takes a while to exit on a busy node.
            port = KUBELET_HEALTH_PORT if self._has_kubelet else HEALTH_PORT
            return (await get_from_loopback(port, "/healthz")).state == "absent"
        return False
