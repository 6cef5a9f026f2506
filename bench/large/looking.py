"""Measures `crier status` and the status page in a large cluster.

The command and the controller are real processes.  One more process plays all speakers, with documents that
the speaker's code has made before.  The command uses `--via node`, because the lab's pod proxy is slow.
"""

from __future__ import annotations

import http.client
import os
import random
import resource
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial

import trio

from bench.large import objects
from bench.large.figure import Figure
from bench.large.objects import FIRST_PORT, MEMORY_LIMIT, SYSTEM, Stage, address_node, name_node
from crier.inspect.pod_client import PodClient
from crier.inspect.reader import ClusterReader, ReadOptions
from crier.inspect.short_documents import FULL_VIEW_SPEAKERS
from crier.inspect.speaker_documents import (
    HostDocument,
    KernelRoute,
    PortCheck,
    SpeakerDocument,
    SpeakerInterface,
)
from crier.kube.client import Api
from crier.ops.http.server import Request, Response, Server
from crier.ops.http.tls import Tls
from crier_cli.common.election import elect
from lab.host.process import read_cpu_seconds
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.pages.build import Snapshot
from speaker.features.persistence.kernel.shares import make_weights
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import PROTOCOL, Hello, Members, MemberStatus, VipStatus, VipStatuses


def measure(nodes: int, vips: int) -> list[Figure]:
    return objects.play(nodes, vips, partial(_look, nodes, vips), on_loopback=True)


def _look(nodes: int, vips: int, stage: Stage) -> list[Figure]:
    limit = 10.0 if nodes <= 500 else None
    controller = stage.start("allocator", "--webhook-mode=disabled", env={"METALLB_POD_NAME": "controller"})
    stage.start_server("bench.large.looking", nodes)
    objects.wait_for_rest(controller.pid)
    at_rest = objects.read_peak(controller.pid)

    began = time.monotonic()
    command = stage.start("crier_cli.main", "status", "--via=node", stdout=subprocess.PIPE)
    text = command.stdout.read().decode() if command.stdout else ""
    usage, seconds = os.wait4(command.pid, 0)[2], time.monotonic() - began

    began, used = time.monotonic(), read_cpu_seconds(controller.pid)
    with closing(http.client.HTTPConnection("127.0.0.1", 17472)) as connection:
        connection.request("GET", "/")
        answer = connection.getresponse()
        page, took = answer.read().decode(), time.monotonic() - began
    is_right = answer.status == 200 and f"{vips} VIPs on {nodes} nodes" in page and "no answer" not in page
    return [
        Figure("crier status", seconds, "s", limit),
        Figure("crier status, CPU time", usage.ru_utime + usage.ru_stime, "s"),
        Figure("crier status, memory", usage.ru_maxrss / 1024, "MiB"),
        Figure("crier status, wrong results", "No problems" not in text, "", 0),
        Figure("status page", took, "s", limit),
        Figure("status page, CPU time", read_cpu_seconds(controller.pid) - used, "s"),
        Figure("status page, wrong results", not is_right, "", 0),
        Figure("controller, memory", at_rest, "MiB", MEMORY_LIMIT),
        Figure("controller with the page, memory", objects.read_peak(controller.pid), "MiB", MEMORY_LIMIT),
    ]


class _Speaker:
    """A speaker with `--balance` that has asked the LAN for all VIPs, each at another time."""

    def __init__(self, number: int, members: Members, plan: L2Plan) -> None:
        names = [member.name for member in members.members]
        self._name, self._near = names[number], [names[(number + step) % len(names)] for step in range(-3, 4)]
        weights, self._random = make_weights(dict.fromkeys(names, 1)), random.Random(number)
        dataplane = DataPlaneState(Hello(PROTOCOL, self._name, 1, True, 1), members)
        statuses = (self._report(vip.address, vip.placed_on) for vip in plan.grouped.vips)
        dataplane.store_report(VipStatuses(1, tuple(statuses)))
        snapshot, head = Snapshot(dataplane, plan, lambda _: weights), SpeakerDocument(self._name, "1")
        views = ("own", "all") if number < FULL_VIEW_SPEAKERS else ("own",)
        self._documents = {view: b"".join(snapshot.status(head, view)) for view in views}

    def _report(self, address: str, owner: str) -> VipStatus:
        is_own, asked_at = owner == self._name, time.time() - 60 * self._random.random()
        return VipStatus(
            address, owner, is_own, ("eth0",) * is_own, False, 0, 0, 0, "", (owner,), answered_at=asked_at
        )

    async def answer(self, request: Request) -> Response:
        if request.path == "/status":
            view = "all" if "view=all" in request.query else "own"
            return Response(200, self._documents[view])
        others: Sequence[str] = sorted({*self._near} - {self._name})
        return Response.json(
            HostDocument(
                self._name,
                (SpeakerInterface("eth0", True),),
                gossip=tuple(PortCheck(name, "", 7946, node_answers=True) for name in others),
                routes=(KernelRoute(objects.SUBNET, "eth0"),),
                time=time.time(),
            )
        )


async def _play_speakers(nodes: int) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    api, tls = Api.connect(), Tls()
    plan = elect(
        await ClusterReader(api, SYSTEM, PodClient(api, SYSTEM)).read(ReadOptions(speakers=False))
    ).plan
    members = (
        MemberStatus(name_node(each), address_node(each), 7946, "alive", True) for each in range(nodes)
    )
    joined, context = Members(tuple(members), True), tls.context()
    await tls.load(context)
    async with trio.open_nursery() as nursery:
        for number in range(nodes):
            server = Server(_Speaker(number, joined, plan).answer, tls=context)
            await nursery.start(server.serve, "127.0.0.1", FIRST_PORT + number)
        print(flush=True)


if __name__ == "__main__":
    trio.run(_play_speakers, int(sys.argv[1]))
