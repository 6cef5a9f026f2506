"""Measures a speaker's control plane in a large cluster: its memory, and the cost of other nodes' events.

The control plane is a real process, with the real BPF program.  This module plays its data plane,
and the nodes that answer its tests of paths.
"""

from __future__ import annotations

import http.client
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final
from unittest.mock import patch

import trio
from msgspec.structs import replace

from bench.large import objects
from bench.large.figure import Figure
from bench.large.objects import MEMORY_LIMIT, SUBNET, SYSTEM, Stage, address_node, name_node
from crier.net.ebpf.calls import Map
from lab.errors import LabError
from lab.host.process import read_cpu_seconds
from speaker import settings
from speaker.controlplane import main as control_plane
from speaker.features.persistence.kernel import loader
from speaker.features.persistence.paths import Probe
from speaker.features.persistence.probes import ProbeSocket
from speaker.ipc import messages
from speaker.ipc.messages import (
    DesiredState,
    DesiredStateChanges,
    Hello,
    InterfaceAddress,
    InterfaceSubnet,
    LanLink,
    Members,
    MemberStatus,
    NodeAddresses,
    VipStatus,
    VipStatuses,
)
from speaker.ipc.sorted_vips import replace_entries

FOR_DATAPLANE: Final = 200
"""MiB of the pod's limit that the control plane must leave."""
LONGEST_BLOCK: Final = 250.0
"""Milliseconds.  No ARP answer waits for the control plane, but BGP and the kernel's sets do."""
CONNECTION_WAIT: Final = 1
UPDATED: Final = 3
DEAD: Final = 9
"""The numbers of the nodes with the events."""


def measure(nodes: int, vips: int) -> list[Figure]:
    runs = (objects.play(nodes, vips, partial(_run, nodes, balance)) for balance in (False, True))
    return [figure for figures in runs for figure in figures]


def _mac(number: int) -> bytes:
    return b"\x02" + number.to_bytes(5)


class _DataPlane:
    """Each VIP is on its placed node, or on this one if that is dead."""

    def __init__(self, link: socket.socket, nodes: int, balance: bool) -> None:
        self._link, self._lock = link, threading.Lock()
        self._members = [
            MemberStatus(
                name_node(each), address_node(each), 7946, "alive", True, balances=balance, keeps=True
            )
            for each in range(nodes)
        ]
        self._desired = DesiredState(0, ())
        self.has_plan = threading.Event()
        own = (InterfaceAddress(address_node(0), "lo"),), (InterfaceSubnet(SUBNET, "lo"),)
        self._send(Hello(messages.PROTOCOL, name_node(0), 0, True, 1))
        self._send(NodeAddresses(*own, (LanLink(1, "lo", _mac(0)),)))
        self.change(0)
        threading.Thread(target=self._receive, daemon=True).start()

    def _send(self, message: messages.DataPlaneMessage) -> None:
        with self._lock:
            self._link.sendall(messages.encode(message))

    def _receive(self) -> None:
        with suppress(OSError), self._link.makefile("rb") as stream:
            while header := stream.read(messages.HEADER):
                message = messages.decode(stream.read(messages.frame_length(header)))
                if isinstance(message, DesiredStateChanges):
                    grouped = self._desired.grouped
                    vips = replace_entries(grouped.vips, message.vips, message.addresses)
                    message = DesiredState(message.generation, (), grouped=replace(grouped, vips=vips))
                if isinstance(message, DesiredState):
                    self._desired = message
                    self._report_vips()
                    self.has_plan.set()

    def _report_vips(self) -> None:
        me, working = name_node(0), {each.name for each in self._members if each.reachable or each.away}
        owners = (
            (vip, vip.placed_on if vip.placed_on in working else me) for vip in self._desired.grouped.vips
        )
        statuses = (
            VipStatus(
                vip.address, owner, owner == me, (), False, 0, 0, 0, announces=vip.services * (owner == me)
            )
            for vip, owner in owners
        )
        self._send(VipStatuses(self._desired.generation, tuple(statuses)))

    def change(self, number: int, **fields: object) -> None:
        self._members[number] = replace(self._members[number], **fields)
        macs: dict[str, tuple[bytes, ...]] = {each.name: (_mac(at),) for at, each in enumerate(self._members)}
        self._send(Members(tuple(self._members), joined=True, complete=True, macs=macs))
        self._report_vips()


def _run(nodes: int, balance: bool, stage: Stage) -> list[Figure]:
    name = "control plane with --balance" if balance else "control plane"
    ours, theirs = socket.socketpair()
    env = {
        "METALLB_NODE_NAME": name_node(0), "METALLB_POD_NAME": f"speaker-{name_node(0)}",
        "METALLB_ML_BIND_ADDR": address_node(0), "METALLB_ML_LABELS": "component=speaker",
        "CRIER_DATAPLANE_FD": str(theirs.fileno()), "BENCH_DIRECTORY": str(stage.directory),
    }  # fmt: skip
    flags = f"--balance={str(balance).lower()}", f"--connection-wait={CONNECTION_WAIT}"
    with ours:
        with theirs:
            pid = stage.start("bench.large.control_plane", *flags, env=env, pass_fds=[theirs.fileno()]).pid
        dataplane, blocks = _DataPlane(ours, nodes, balance), stage.directory / "blocks"
        if not dataplane.has_plan.wait(90.0):
            raise TimeoutError("the control plane has sent no desired state")
        objects.wait_for_rest(pid)
        figures = [Figure(f"{name}, CPU time to start", read_cpu_seconds(pid), "s")]
        events: dict[str, Callable[[], None]] = {
            "a speaker is updated": partial(_update_speaker, stage, dataplane),
            "a node dies": partial(_kill_node, stage, dataplane),
            "users look": _read_documents,
        }
        for event, happen in events.items():
            start, used = blocks.stat().st_size, read_cpu_seconds(pid)
            happen()
            objects.wait_for_rest(pid)
            longest = max(map(float, blocks.read_bytes()[start:].split()), default=0.0)
            figures.append(Figure(f"{name}, {event}: longest block", 1000 * longest, "ms", LONGEST_BLOCK))
            figures.append(Figure(f"{name}, {event}: CPU time", read_cpu_seconds(pid) - used, "s"))
        return [
            *figures,
            Figure(f"{name}, memory", objects.read_peak(pid), "MiB", MEMORY_LIMIT - FOR_DATAPLANE),
        ]


def _update_speaker(stage: Stage, dataplane: _DataPlane) -> None:
    pods, name = f"/api/v1/namespaces/{SYSTEM}/pods", f"speaker-{name_node(UPDATED)}"
    states = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/configurationstates"
    state = stage.api.request("GET", f"{states}/{name}")
    dataplane.change(UPDATED, state="left", reachable=False, away=True)
    stage.api.delete(f"{pods}/{name}")
    stage.api.delete(f"{states}/{name}")
    time.sleep(0.5)
    pod = objects.make_pod("new", "speaker", UPDATED, address_node(UPDATED))
    stage.api.create(pods, pod)
    stage.api.merge(f"{pods}/new/status", {"status": pod["status"]})
    time.sleep(0.5)
    stage.api.create(states, state | {"metadata": {"name": name, "labels": state["metadata"]["labels"]}})
    dataplane.change(UPDATED, state="alive", reachable=True, away=False)


def _kill_node(stage: Stage, dataplane: _DataPlane) -> None:
    (stage.directory / _mac(DEAD).hex()).touch()
    dataplane.change(DEAD, state="dead", reachable=False)
    time.sleep(CONNECTION_WAIT + 1.0)
    status = {"conditions": [{"type": "Ready", "status": "Unknown"}]}
    stage.api.merge(f"/api/v1/nodes/{name_node(DEAD)}/status", {"status": status})


def _read_documents() -> None:
    """Read the short documents, and the first megabytes of the whole ones."""
    for path in ("/status?view=all", "/status?view=own", "/why?only=s1", "/status", "/why"):
        with closing(http.client.HTTPConnection("127.0.0.1", 17472)) as connection:
            connection.request("GET", path)
            if not connection.getresponse().read(4 << 20).startswith(b'{"node"'):
                raise LabError(f"the control plane does not serve {path}")


class _Blocks(trio.abc.Instrument):
    """Writes the CPU time of each long step of a task into a file."""

    def __init__(self, file: Path) -> None:
        self._file, self._began = file.open("ab", buffering=0), 0.0

    def before_task_step(self, _: trio.lowlevel.Task) -> None:
        self._began = time.thread_time()

    def after_task_step(self, _: trio.lowlevel.Task) -> None:
        if (seconds := time.thread_time() - self._began) > 0.001:
            self._file.write(b"%f\n" % seconds)


def _run_control_plane(directory: Path) -> None:
    """Run the control plane.  Each node answers its tests, unless a file has the name of its MAC address."""
    loader.load_for_children(settings.parse_or_exit())
    tests = Map(loader.read_inherited_descriptors(os.environ).maps["tests"])

    def answer(_: ProbeSocket, probe: Probe, *__: object, ends: bool = False) -> None:
        if not ends and not (directory / probe.mac.hex()).exists():
            tests.put(probe.number.to_bytes(4), b"\x01")

    with (
        patch.object(ProbeSocket, "send", answer),
        patch.object(trio, "run", partial(trio.run, instruments=[_Blocks(directory / "blocks")])),
    ):
        control_plane.main()


if __name__ == "__main__":
    _run_control_plane(Path(os.environ["BENCH_DIRECTORY"]))
