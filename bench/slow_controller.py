"""Checks that a controller with a small share of a core keeps its Lease: `bench/controller.py --cpu-share`.

The real program starts in a large cluster (`bench/large/objects.py`).  SIGSTOP and SIGCONT limit its CPU time
as a cgroup's quota does: it runs for its share of each period, on one core.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from bench.large import objects
from bench.large.objects import SYSTEM, Stage
from lab.errors import LabError
from lab.host.process import read_cpu_seconds

PERIOD: Final = 0.1
"""Seconds, as in the kernel's CPU controller."""
NODES: Final = 10
HEALTH_PORT: Final = 17997
PROBE_TIMEOUT: Final = 30.0
SERVICES: Final = "/api/v1/namespaces/default/services"
POOL: Final = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/ipaddresspools/all"


def check_slow_controller(services: int, share: float, limit: float) -> bool:
    """Print what happens within `limit` seconds.  Return whether the controller worked and kept its Lease."""
    return objects.play(NODES, services, partial(_check, share, limit))


def _check(share: float, limit: float, stage: Stage) -> bool:
    log, deadline = stage.directory / "controller.log", time.monotonic() + limit
    flags = ("--webhook-mode=disabled", "--leader-elect", f"--health-probe-port={HEALTH_PORT}")
    with log.open("wb") as output:
        controller = stage.start("allocator", *flags, env={"METALLB_POD_NAME": "controller"}, stdout=output)
    with _throttled(controller, share):
        for name, cause in (("first", "its start"), ("second", "a change of the pool")):
            if name == "second":
                stage.api.merge(POOL, {"spec": {"addresses": ["10.200.0.0/16", "10.201.0.0/24"]}})
                time.sleep(1.0)
            spec = {"type": "LoadBalancer", "ports": [{"port": 80}]}
            stage.api.create(SERVICES, {"metadata": {"name": name}, "spec": spec})
            began, slowest_probe, is_served, losses = time.monotonic(), 0.0, False, 0
            while not is_served and not losses and time.monotonic() < deadline:
                time.sleep(0.5)
                text = log.read_bytes()
                if controller.poll() is not None:
                    raise LabError(f"the controller has ended with {controller.returncode}: {text[-2000:]!r}")
                losses = text.count(b'"leadership_lost"')
                slowest_probe = max(slowest_probe, _time_probe() if b'"leading"' in text else 0.0)
                status = stage.api.request("GET", f"{SERVICES}/{name}").get("status", {})
                is_served = bool(status.get("loadBalancer", {}).get("ingress"))
            print(
                f"after {cause}: a new Service has {'an' if is_served else 'no'} address after "
                f"{time.monotonic() - began:.0f} s; the Lease was {'LOST' if losses else 'kept'}; "
                f"slowest probe {slowest_probe:.1f} s; {objects.read_peak(controller.pid):.0f} MiB at most, "
                f"{read_cpu_seconds(controller.pid):.1f} CPU s so far",
                flush=True,
            )
            if losses or not is_served:
                return False
    return True


def _time_probe() -> float:
    """Return the seconds that the controller takes to respond to the kubelet's liveness probe."""
    began = time.monotonic()
    with suppress(OSError), socket.create_connection(("127.0.0.1", HEALTH_PORT), PROBE_TIMEOUT) as sock:
        sock.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
        sock.recv(1000)
    return time.monotonic() - began


@contextmanager
def _throttled(process: subprocess.Popen[bytes], share: float) -> Iterator[None]:
    done = threading.Event()

    def throttle() -> None:
        while not done.wait(share * PERIOD):
            process.send_signal(signal.SIGSTOP)
            time.sleep((1 - share) * PERIOD)
            process.send_signal(signal.SIGCONT)

    os.sched_setaffinity(process.pid, {max(os.sched_getaffinity(0))})
    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
