"""Creates the test Service of `crier drill` with its pods, moves its VIP, and asks the speakers about it.

All methods can raise ApiError.
"""

from __future__ import annotations

import itertools
import math
from contextlib import suppress
from typing import Final
from urllib.parse import urlencode

import msgspec
import trio

from crier.diagnosis.address_groups import AddressGroup
from crier.documents.speaker_documents import SpeakerDocument, WhyDocument
from crier.inspect.cluster import ClusterState, Speaker
from crier.inspect.objects import ProgramPod
from crier.inspect.reader import POD_SELECTORS, ReadOptions
from crier.kube.errors import ApiError
from crier.kube.model.service import Service
from crier.kube.model.wire import decode_meta
from crier.kube.resources import NAMESPACES, PODS, SERVICES
from crier_cli.common.cluster import fetch_from_speakers, read_cluster
from crier_cli.common.command import CliError, Command
from crier_cli.common.exit_status import Exit
from crier_cli.drain.steps import read_owners
from crier_cli.drill import objects, recent_addresses
from crier_cli.drill.plan import Plan, describe_worst_problem
from crier_cli.verify.objects import BACKEND, Target
from crier_cli.verify.stage import MAX_LOG, POLL_INTERVAL, Stage
from crier_cli.why.command import explain

ADDRESS_TIMEOUT: Final = 8.0
POD_TIMEOUT: Final = 60.0
ANNOUNCEMENT_TIMEOUT: Final = 15.0
WITHDRAW_TIMEOUT: Final = 3.0


class _LogLine(msgspec.Struct):
    at: float
    event: str
    subject: str


def find_takeover(log: bytes, address: str) -> float | None:
    """Return the Unix time at which a speaker last took an address over; None if its log does not say."""
    for text in reversed(log.splitlines()):
        with suppress(msgspec.MsgspecError, ValueError, RecursionError):
            line = msgspec.json.decode(text, type=_LogLine)
            if (line.event, line.subject) == ("took_over", address):
                return line.at
    return None


async def allocate(command: Command, stage: Stage, target: Target, lb_class: str) -> Service:
    """Create the Service, with an address that no drill has moved lately.  Raises CliError."""
    now = decode_meta(await command.api.get(NAMESPACES, stage.name)).creation_timestamp
    resting = await recent_addresses.read(command, now or "")
    # A Service with a resting address stays until the next one has got another address.
    placeholders: dict[str, float] = {}
    for number in itertools.count(1):
        name = f"drill-{number}"
        await stage.create_object(SERVICES, objects.service(name, target, lb_class))
        service = await _wait_for_address(command, stage, name)
        if find_address(service) not in resting.keys() - {""} or number > len(resting):
            break
        placeholders[name] = resting[find_address(service)]
    if not find_address(service):
        if placeholders:
            seconds = math.ceil(min(placeholders.values()))
            text = f"a drill has just moved each free address of pool {target.pool}"
            raise CliError(Exit.WRONG, f"{text}, and a fabric could freeze it: try again in {seconds} s")
        raise CliError(Exit.WRONG, f"the test Service stays pending: {await _explain(command, service)}")
    for name in placeholders:
        await command.api.delete(SERVICES, name, namespace=stage.name)
    return service


def find_address(service: Service) -> str:
    return next(filter(None, service.ingress_ips), "")


async def _wait_for_address(command: Command, stage: Stage, name: str) -> Service:
    deadline = trio.current_time() + ADDRESS_TIMEOUT
    while True:
        service = Service.decode(await command.api.get(SERVICES, name, namespace=stage.name))
        if find_address(service) or trio.current_time() >= deadline:
            return service
        await trio.sleep(POLL_INTERVAL)


async def _explain(command: Command, service: Service) -> str:
    """Return the first fault that `crier why` finds, or else `crier doctor`, with its remedy."""
    cluster = await read_cluster(command, ReadOptions(host=True, why=True, why_only=service.key))
    explanation = explain(cluster, cluster.services.get(service.key, service))
    faults = (f"{step.text}; {explanation.fix.words}" for step in explanation.steps if step.state == "fail")
    return next(faults, "") or describe_worst_problem(cluster)


class DrillService:
    """The test Service, once it has an address and a plan."""

    def __init__(
        self, command: Command, stage: Stage, cluster: ClusterState, service: Service, plan: Plan
    ) -> None:
        self._command, self._stage, self._service, self._plan = command, stage, service, plan
        self.key, self.address = service.key, find_address(service)
        self.speakers = {
            each.node: each for each in cluster.speakers if each.document and each.node in plan.nodes
        }
        self._pods = {node: f"{BACKEND}-{number}" for number, node in enumerate(plan.nodes, 1)}

    async def start_pods(self) -> None:
        """Start a server on each node of the plan, and wait until all are ready.  Raises CliError."""
        speaker, may_copy = self.speakers[self._plan.nodes[0]], self._command.options.copy_pull_secrets
        await self._stage.use_pull_secrets(self._command.namespace, speaker.pod.name, may_copy=may_copy)
        await self._stage.admit_connections()
        for node, name in self._pods.items():
            image = self.speakers[node].pod.image
            await self._stage.create_pod(objects.pod(name, node, image, self._stage.lifetime))
        deadline = trio.current_time() + POD_TIMEOUT
        for node, name in self._pods.items():
            while not (pod := await self._read_pod(node)).ready:
                if pod.phase == "Failed" or trio.current_time() >= deadline:
                    reason = await self._stage.explain_pod(name) or "it does not become ready"
                    raise CliError(Exit.WRONG, f"the test's pod on {node} does not run: {reason}")
                await trio.sleep(POLL_INTERVAL)

    async def _read_pod(self, node: str) -> ProgramPod:
        api = self._command.api
        return ProgramPod.decode(await api.get(PODS, self._pods[node], namespace=self._stage.name))

    async def announce(self) -> None:
        """Let the plan's first node announce the VIP, or all its nodes by BGP.  Raises CliError."""
        first = next(iter(self._plan.stops), None)
        await self.pin(first)
        with trio.move_on_after(ANNOUNCEMENT_TIMEOUT):
            while True:
                # The controller replaces a new address if the first ARP probes find another host.
                current = await _wait_for_address(self._command, self._stage, self._service.name)
                self.address = find_address(current)
                if await self.read_owner() == first if first else len(await self.list_bgp_nodes()) > 1:
                    return
                await trio.sleep(POLL_INTERVAL)
        who = f"{first} does not" if first else f"fewer than two of {', '.join(self._plan.nodes)}"
        reason = await _explain(self._command, self._service)
        raise CliError(Exit.WRONG, f"{who} announce the test Service: {reason}")

    async def pin(self, node: str | None) -> None:
        await self._command.api.patch(
            SERVICES,
            self._service.name,
            objects.announcement(node),
            namespace=self._stage.name,
            field_manager=objects.FIELD_MANAGER,
        )

    async def withdraw(self) -> None:
        """Delete the Service, also after a cancellation.  If a pod ended first, the VIP would move again."""
        with trio.move_on_after(WITHDRAW_TIMEOUT, shield=True), suppress(ApiError):
            await self._command.api.delete(SERVICES, self._service.name, namespace=self._stage.name)

    async def read_owner(self) -> str:
        """Return the only node that responds to ARP or NDP for the VIP, as the speakers say; or ""."""
        owners = await read_owners(self._command, self.speakers.values(), [self.address])
        return owners.only_owner(AddressGroup((self.address,), ()))

    async def list_bgp_nodes(self) -> list[str]:
        """Return the nodes that announce the VIP to a BGP peer."""
        speakers = self.speakers.values()
        documents, _ = await fetch_from_speakers(self._command, speakers, "/why", WhyDocument, [self.key])
        placements = {node: document.services.get(self.key) for node, document in documents.items()}
        return [node for node, placement in placements.items() if placement and placement.bgp.peers]

    async def read_takeover_time(self, node: str) -> float | None:
        """Return when a node has last announced the VIP, by its own clock; None if its log is unreadable."""
        query = urlencode({"container": "speaker", "tailLines": 1000, "limitBytes": MAX_LOG})
        path = PODS.path(self._command.namespace, self.speakers[node].pod.name, f"log?{query}")
        try:
            return find_takeover(await self._command.api.fetch(path, headers={"Accept": "*/*"}), self.address)
        except ApiError:
            return None

    async def is_back(self, node: str) -> bool:
        """Return whether a node could serve the VIP again.  False while the API server is down."""
        try:
            speakers = await self._list_speakers_on(node)
            documents, _ = await fetch_from_speakers(self._command, speakers, "/status", SpeakerDocument)
            is_pod_ready = (await self._read_pod(node)).ready
        except ApiError:
            return False
        report = documents.get(node)
        if not (is_pod_ready and report and report.controlplane.synced):
            return False
        if self._plan.is_routed:
            return any(session.state == "Established" for session in report.bgp)
        has_interface = any(vip.address == self.address and vip.has_interface for vip in report.vips)
        is_cut_off = any(each.reason in ("cut_off", "unheard") for each in report.cannot_serve)
        return has_interface and not is_cut_off and not report.find_unreached(self._plan.nodes)

    async def _list_speakers_on(self, node: str) -> list[Speaker]:
        """List the pods again, because a reboot can replace a speaker's."""
        pods: list[ProgramPod] = []
        for labels in POD_SELECTORS:
            async for page in self._command.api.list_pages(
                PODS,
                namespace=self._command.namespace,
                label_selector=labels,
                field_selector=f"spec.nodeName={node}",
            ):
                pods += map(ProgramPod.decode, page.items)
        return [Speaker(pod) for pod in pods if pod.component == "speaker" and pod.ready]
