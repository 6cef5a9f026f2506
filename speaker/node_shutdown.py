"""Tells a reboot of the node from an upgrade of its speaker.  Both begin with SIGTERM.

In an upgrade, the node goes on serving, and keeps its VIPs and routes.  In a reboot, its pods end, but its
kernel may reply for a minute.  The sign of a reboot is that kube-proxy ends, too.  Each of the speaker's two
processes checks that by itself, because systemd sends the signal to both.
"""

from __future__ import annotations

from typing import Final

import trio

from crier.net.tcp_check import find_connect_error

KUBE_PROXY_STOP_TIME: Final = 0.3
"""Seconds that kube-proxy gets to close its port after the speaker's SIGTERM."""
_HEALTH_PORT: Final = 10256
_CONNECT_TIMEOUT: Final = 0.1


async def does_kube_proxy_stop() -> bool:
    """Return whether a kube-proxy that has worked until now is gone in a moment; in doubt, False."""
    await trio.sleep(KUBE_PROXY_STOP_TIME)
    ipv4_error = await find_connect_error("127.0.0.1", _HEALTH_PORT, _CONNECT_TIMEOUT)
    ipv6_error = await find_connect_error("::1", _HEALTH_PORT, _CONNECT_TIMEOUT)  # K3s with IPv6
    return isinstance(ipv4_error, ConnectionRefusedError) and ipv6_error is not None
