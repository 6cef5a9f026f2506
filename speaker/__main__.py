"""Entry point of `crier-speaker`: starts the control plane, then becomes the data plane.

The control plane takes longer to start, because it imports more modules.  So it starts first, as a child
process, and both processes import their modules at the same time.  For this reason, this module imports
little.
"""

from __future__ import annotations

import os
import socket
import sys
from functools import partial

from crier.ops import capabilities
from crier.ops.capabilities import Capability
from crier.ops.http import early_port
from crier.ops.settings.flags import flag_names
from speaker.dataplane import child_process
from speaker.dataplane.feature import DataPlaneFeature
from speaker.feature_list import FEATURES, Situation, import_class
from speaker.settings import PROBES_HOST, PROGRAM, Settings, parse_or_exit


def _load_features(settings: Settings) -> list[DataPlaneFeature]:
    """Create the data plane's part of each configured feature."""
    configured = (each for each in FEATURES if each.dataplane and each.is_configured(Situation(settings)))
    classes = (import_class(each.dataplane) for each in configured)
    return [feature_class(settings) for feature_class in classes if feature_class is not None]


def _drop_capabilities() -> None:
    """Give up the capabilities that this process needs only to load the BPF program."""
    capabilities.drop(Capability.PERFMON)
    capabilities.leave_to_children(Capability.BPF)
    capabilities.leave_to_children(Capability.NET_ADMIN)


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
    early_port.listen(PROBES_HOST, settings.health_port)
    features = _load_features(settings)
    _drop_capabilities()
    command = settings.controlplane_command or (sys.executable, "-m", "speaker.controlplane", *sys.argv[1:])
    descriptors = [fd for feature in features for fd in feature.list_descriptors()]
    start_controlplane = partial(child_process.start, command, os.environ, descriptors)
    try:
        first = start_controlplane()
    except OSError:
        first = None  # the supervisor tries again and logs the reason
    from speaker.dataplane import main as dataplane

    dataplane.run(settings, features, start_controlplane, first)


if __name__ == "__main__":
    main()
