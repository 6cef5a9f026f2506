"""Tells a reboot of the node from an upgrade of its speaker.  Both begin with SIGTERM.

In an upgrade, the node goes on serving, and keeps its VIPs and routes.  In a reboot, its pods end, but its
kernel may reply for a minute.  The sign of a reboot is that kube-proxy ends, too.  Each of the speaker's two
processes checks that by itself, because systemd sends the signal to both.
"""

from __future__ import annotations

from typing import Final

import trio

KUBE_PROXY_STOP_TIME: Final = 0.3
"""Seconds by which kube-proxy may get its SIGTERM later than the speaker."""


async def does_kube_proxy_stop() -> bool:
    """Return whether a kube-proxy that has worked until now is gone in a moment; in doubt, False."""
    # The data plane has no other use for an HTTP library, which would cost memory all the time.
    from crier.net.kube_proxy import HEALTH, http_get

    await trio.sleep(KUBE_PROXY_STOP_TIME)
    # An open port proves nothing, because a process takes a while to exit on a busy node.
    host, port = HEALTH
    for address in (host, "::1"):  # K3s with IPv6 has only the latter
        if (await http_get(address, port, "/healthz")).state != "absent":
            return False
    return True
