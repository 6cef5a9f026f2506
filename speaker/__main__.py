"""Entry point of `crier-speaker`: starts the control plane, then becomes the data plane.

The order saves time and memory.  The health port opens first, so this module imports little.  Then the
features and the modules that both planes need are loaded.  After the fork, each plane imports its own.

The data plane replies to ARP and NDP, and runs gossip and BFD.  The control plane, its child process, watches
the Kubernetes API and runs BGP.  A *feature* is an optional part, such as connection persistence with its BPF
program.  With `--vip` or `--vips-file`, the speaker runs without Kubernetes instead.
"""

from __future__ import annotations

import os
import socket
import sys
import threading
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Final

from crier.ops import capabilities, heap
from crier.ops.capabilities import Capability
from crier.ops.http import early_port
from crier.ops.settings.flags import flag_names
from speaker.dataplane import child_process
from speaker.dataplane.child_process import ChildProcess
from speaker.dataplane.feature import GuardedFeature
from speaker.feature_list import FEATURES, Situation, import_class
from speaker.settings import PROBES_HOST, PROGRAM, Settings, parse_or_exit

SHARED_MODULES: Final = (
    "trio",
    "anyio",
    "bgp_lite.bfd.sockets",
    "bgp_lite.host.addresses",
    "crier.election.move_causes",
    "crier.election.owner",
    "crier.net.arp",
    "crier.net.bpf",
    "crier.net.frame_counters",
    "crier.net.ndp",
    "crier.net.kernel_tables",
    "crier.net.rtnetlink",
    "crier.net.tcp_check",
    "crier.ops.dicts",
    "crier.ops.gc_tuning",
    "crier.ops.hold_down",
    "crier.ops.lifecycle",
    "crier.ops.system_calls",
    "crier.ops.text",
    "speaker.excluded_interfaces",
    "speaker.installation",
    "speaker.ipc.availability",
    "speaker.ipc.candidates",
    "speaker.ipc.frames",
    "speaker.ipc.sorted_vips",
    "speaker.node_shutdown",
)
"""Both planes need these modules, and all that they import."""


def _load_features_and_shared_modules(settings: Settings) -> list[GuardedFeature]:
    """Load the data plane's part of each configured feature, and meanwhile import `SHARED_MODULES`.

    The kernel verifies a BPF program for longer than these imports take, and can do that on another core.
    """
    configured = (each for each in FEATURES if each.dataplane and each.is_configured(Situation(settings)))
    features = [
        GuardedFeature(entry.name, partial(import_class, entry.dataplane), settings) for entry in configured
    ]

    def load_features() -> None:
        for feature in features:
            feature.load()

    loading = threading.Thread(target=load_features)
    loading.start()
    for name in SHARED_MODULES:
        import_module(name)
    loading.join()  # the thread has its own capabilities, and must not run during the fork
    return features


def _run_controlplane() -> None:
    from speaker.controlplane import main as controlplane

    controlplane.main()


def _start_first_controlplane(settings: Settings, start: Callable[[], ChildProcess]) -> ChildProcess | None:
    """Fork the first control plane.

    A test may set `controlplane_command`, which `start` then runs instead.  Return None if the control plane
    cannot start.  The data plane then tries again, and logs the reason.
    """
    try:
        return start() if settings.controlplane_command else child_process.fork(_run_controlplane)
    except OSError:
        return None


def main() -> None:
    """Run the speaker.  Exit status: 0 after a signal, 1 if it cannot work here, 2 for invalid settings."""
    if flag_names(sys.argv[1:]) & {"vip", "vips-file"}:
        from speaker.standalone.main import main as run_without_kubernetes

        run_without_kubernetes(sys.argv[1:])
        return
    settings = parse_or_exit()
    try:
        socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0).close()
    except OSError as problem:
        sys.stderr.write(f"{PROGRAM}: packet sockets: {problem.strerror}; add the capability NET_RAW\n")
        raise SystemExit(1) from None
    # Tune glibc's malloc to save memory, before any thread starts.
    heap.limit_growth()
    early_port.listen(PROBES_HOST, settings.health_port)
    features = _load_features_and_shared_modules(settings)
    capabilities.drop(Capability.PERFMON)  # only loading a feature's BPF program needs it
    command = settings.controlplane_command or (sys.executable, "-m", "speaker.controlplane", *sys.argv[1:])
    # The control plane inherits these, for example to write the maps of a BPF program.
    descriptors = [fd for feature in features for fd in feature.descriptors]
    start_controlplane = partial(child_process.start, command, os.environ, descriptors)
    first_controlplane = _start_first_controlplane(settings, start_controlplane)
    # This process stops using these two, but a restarted control plane gets them again.
    capabilities.leave_to_children(Capability.BPF)
    capabilities.leave_to_children(Capability.NET_ADMIN)
    from speaker.dataplane import main as dataplane

    dataplane.run(settings, features, start_controlplane, first_controlplane)


if __name__ == "__main__":
    main()
