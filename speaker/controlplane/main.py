"""Starts the speaker's control plane, which plans VIPs and BGP routes from the objects in Kubernetes.

It is a child process of the data plane, which replies to ARP and NDP.  If it ends, hangs or cannot reach the
API, the data plane goes on responding for the VIPs that it was sent last.
"""

from __future__ import annotations

import faulthandler
import os
import signal
import sys
from typing import Final

import trio

from crier.kube.client import Api
from crier.kube.transport import NoCluster
from crier.net import packet_sockets
from crier.ops import capabilities, heap, logs
from crier.ops.capabilities import Capability
from crier.ops.gc_tuning import freeze_after_slow_collections
from crier.ops.lifecycle import stop_on_signal
from crier.ops.settings.flags import USAGE_STATUS
from crier.ops.settings.without_effect import warn_of_mistakes
from speaker import settings as speaker_settings
from speaker.controlplane.controlplane import ControlPlane
from speaker.ipc.connection import DataPlaneConnection, DataPlaneGone
from speaker.ipc.messages import MessageError
from speaker.settings import Settings

log = logs.get(__name__)

_STDERR_FD: Final = 2


async def run(settings: Settings, fd: int) -> None:
    """Run the control plane with the data plane at the other end of the socket `fd`.

    Raises exception groups with DataPlaneGone, MessageError or NoCluster, and OSError if `fd` is not a
    socket.
    """
    link = DataPlaneConnection.inherit(fd)
    hello = await link.hello()
    if hello.node != settings.node_name:
        raise MessageError(
            f"the data plane is {hello.node!r}, this control plane was started for {settings.node_name!r}"
        )
    controlplane = ControlPlane(settings, link, hello, Api.connect(kubeconfig=settings.kubeconfig))
    asked_to_stop = trio.Event()
    async with trio.open_nursery() as nursery:

        async def stop() -> None:
            await asked_to_stop.wait()
            await controlplane.close()
            nursery.cancel_scope.cancel()

        await nursery.start(stop_on_signal, lambda _: asked_to_stop.set(), (signal.SIGTERM,))
        nursery.start_soon(stop)
        nursery.start_soon(controlplane.reboot_check.find_kubelet)
        await controlplane.run()


def main() -> None:
    """Run the control plane, in a fork of the data plane or as `python -m speaker.controlplane`."""
    # The data plane sends SIGUSR1 if this process hangs: write all stacks to the log, and end.
    faulthandler.register(signal.SIGUSR1, file=_STDERR_FD, chain=True)
    heap.limit_growth()  # one malloc arena for all threads, which saves memory
    # Only the data plane needs CAP_PERFMON, to load its BPF program, and drops it afterwards.  But outside a
    # pod, a root process regains it with each exec.
    capabilities.drop(Capability.PERFMON)
    settings = speaker_settings.parse_or_exit()
    logs.configure(settings.log_level)
    # Log the settings without effect.  Parse them again, without the values that are derived from others.
    warn_of_mistakes(speaker_settings.parse_as_given(sys.argv[1:], os.environ), os.environ)
    if settings.dataplane_fd is None:
        sys.stderr.write(
            "speaker.controlplane: CRIER_DATAPLANE_FD: not set; crier-speaker starts this program\n"
        )
        raise SystemExit(USAGE_STATUS)
    # Ctrl-C reaches all processes of a terminal, but only the data plane decides when this process stops
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGQUIT, signal.SIG_IGN)
    freeze_after_slow_collections()  # so that the garbage collector skips the many copies of API objects
    packet_sockets.keep_spares()
    failed = False
    try:
        trio.run(run, settings, settings.dataplane_fd)
    except* DataPlaneGone:
        log.info("dataplane_gone")
    except* (MessageError, NoCluster, OSError) as problems:
        failed = True
        for problem in problems.exceptions:
            log.error("controlplane_failed", error=problem)
    if failed:
        raise SystemExit(1)
