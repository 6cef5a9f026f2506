"""Reads the state of a cluster from the Kubernetes API and from Crier's pods.

If some data cannot be read, it is listed as a gap with a reason, and the rest is still returned.  So `crier`
also helps when a part of the cluster is broken.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final, TypeVar
from urllib.parse import urlencode

import msgspec
import trio

from crier.inspect.objects import Event, ProgramPod
from crier.inspect.pod_client import MAX_AT_ONCE, PodClient, Unreachable
from crier.inspect.short_documents import MAX_LISTED, WITNESSES, Completer
from crier.inspect.speaker_documents import (
    ControllerDocument,
    HostDocument,
    ServicePlacement,
    SpeakerDocument,
    SpeakerMember,
    WhyDocument,
)
from crier.inspect.surroundings import NOT_NEEDED, NOT_READ, ObjectName, Surroundings, read_surroundings
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, NotFound, Unavailable
from crier.kube.model.advertisement import L2AdvertisementObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.endpoints import EndpointSlice
from crier.kube.model.errors import DecodeError
from crier.kube.model.node import Node
from crier.kube.model.node_facts import LABEL, LABEL_VALUE, NodeFacts, combine
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState, ServiceBgpStatus, ServiceL2Status
from crier.kube.resources import Resource

POD_SELECTORS: Final = ("app=metallb", "app.kubernetes.io/component in (controller,speaker)")
"""Label selectors that find the pods of the controller and the speakers, of Crier or MetalLB.  The first one
fits an installation from the manifests, the second one an installation with Helm."""
EVENT_SOURCES: Final = ("metallb-speaker", "metallb-controller")
EVENTS_PATIENCE: Final = 1.5
"""Seconds for the Events of each source, for the status page, which is useful without them."""
MAX_EVENTS: Final = 32 * 1024 * 1024
"""Bytes of Events after which no more are read.  Users can create Events of a MiB under any name."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Speaker:
    """A speaker's pod and the documents that it returned."""

    pod: ProgramPod
    document: SpeakerDocument | None = None
    error: str = ""
    """The reason if `document` is None."""
    why: WhyDocument | None = None
    host: HostDocument | None = None
    skew: float | None = None
    """Seconds by which the node's clock is ahead of this machine's.  See `clock_skew`."""
    host_error: str = ""
    """The reason if `host` was requested and is None, although the speaker answered other requests."""
    test_error: str = ""
    """Why it has not tested the ports of a Service for `crier why`, although it was asked."""

    @property
    def node(self) -> str:
        return self.pod.node or (self.document.node if self.document else "")


@dataclass(frozen=True, slots=True)
class Controller:
    """A controller's pod and the document that it returned."""

    pod: ProgramPod
    document: ControllerDocument | None = None
    error: str = ""
    """The reason if `document` is None."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterState:
    """The state of a cluster at one moment."""

    namespace: str
    """Crier's namespace."""
    at: float
    """Time at which the cluster was read (Unix time)."""
    services: Mapping[str, Service] = field(default_factory=dict)
    """The Services by `namespace/name`."""
    slices: tuple[EndpointSlice, ...] = ()
    nodes: Mapping[str, Node] = field(default_factory=dict)
    pools: Mapping[str, PoolObject] = field(default_factory=dict)
    l2_advertisements: tuple[L2AdvertisementObject, ...] = ()
    bgp_advertisements: tuple[BgpAdvertisementObject, ...] = ()
    peers: tuple[BgpPeerObject, ...] = ()
    l2_statuses: tuple[ServiceL2Status, ...] = ()
    bgp_statuses: tuple[ServiceBgpStatus, ...] = ()
    states: tuple[ConfigurationState, ...] = ()
    leases: tuple[NodeFacts, ...] = ()
    """The Leases of the speakers."""
    events: tuple[Event, ...] = ()
    """The Events of controller and speakers, the newest last."""
    speakers: tuple[Speaker, ...] = ()
    controllers: tuple[Controller, ...] = ()
    gaps: Mapping[str, str] = field(default_factory=dict)
    """Resources that could not be read: plural name and reason."""
    unknown_kinds: tuple[str, ...] = ()
    """The gaps for which the cluster has no CRD."""
    unread: Mapping[str, str] = field(default_factory=dict)
    """The inputs that were not read although nothing is wrong, each with the reason."""
    faults: Mapping[ObjectName, str] = field(default_factory=dict)
    """Invalid objects, each with the reason."""
    surroundings: Surroundings = field(default_factory=Surroundings)
    forbidden: bool = False
    """True if at least one gap is a missing permission."""

    @property
    def documents(self) -> dict[str, SpeakerDocument]:
        """The `/status` documents of the speakers that answered, by node."""
        return {speaker.node: speaker.document for speaker in self.speakers if speaker.document}

    @property
    def hosts(self) -> dict[str, HostDocument]:
        """The `/host` documents by node."""
        return {speaker.node: speaker.host for speaker in self.speakers if speaker.host}

    @property
    def macs(self) -> set[str]:
        """The MAC addresses of the nodes."""
        return {each.mac for host in self.hosts.values() for each in host.interfaces if each.mac}

    @property
    def nodes_without_speaker(self) -> dict[str, str]:
        """The nodes without a speaker that have used a VIP, by MAC address."""
        return {mac: node for lease in self.leases for mac, node in lease.node_macs.items()}

    @property
    def routers(self) -> dict[str, str]:
        """The addresses of the nodes' routers, by MAC address."""
        return {route.gateway_mac: route.gateway for host in self.hosts.values() for route in host.routes}

    @property
    def arp_proxies(self) -> set[str]:
        """The MAC addresses of routers that answer ARP even for the nodes, as in a private VLAN (RFC 3069).

        Such a router forwards the packets, so its answer for a VIP is no conflict.
        """
        hosts = self.hosts
        of_nodes = {
            each.mac for host in hosts.values() for each in host.gossip if each.name in hosts and not each.tcp
        }
        return (of_nodes & self.routers.keys()) - self.macs - {""}

    @property
    def gateway_subnets(self) -> set[str]:
        """The subnets that `crier.dev/gateways` gives to interfaces of nodes, which need no address there."""
        gateways = (each for document in self.documents.values() for each in document.gateways)
        return {each.gateway for each in gateways if each.interface}

    @property
    def has_kube_proxy(self) -> bool:
        """True if kube-proxy itself has answered a speaker.  Its replacements may use its health port."""
        return any(host.kube_proxy for host in self.hosts.values())

    @property
    def members(self) -> list[tuple[str, SpeakerMember]]:
        """The members of the gossip cluster, each with the node whose speaker reports it.

        Only witnesses report the members that they reach.  To count speakers, use `opinions`.
        """
        return [(node, member) for node, document in self.documents.items() for member in document.members]

    @property
    def opinions(self) -> dict[str, Counter[SpeakerMember]]:
        """For each member, how many of the other speakers see it in which state."""
        documents = {node: each for node, each in self.documents.items() if not each.lacks_members}
        brief = {node for node, each in documents.items() if each.reaches_others}
        found: dict[str, Counter[SpeakerMember]] = {}
        named = Counter[str]()
        for node, document in documents.items():
            for member in document.members:
                found.setdefault(member.name, Counter()).update([member] if member.name != node else [])
                named[member.name] += node in brief
        for name in {speaker.node for speaker in self.speakers} & found.keys():
            if others := len(brief) - named[name]:
                usual = SpeakerMember(name, state="alive", reachable=True)
                found[name][next((each for each in found[name] if each.reachable), usual)] += others
        return found

    def speaker_flag(self, name: str) -> str:
        """Return the value of a flag of the speakers; "" if it is not set.  All have the same flags."""
        return self.speakers[0].pod.flag(name) if self.speakers else ""

    def with_services(self, services: Mapping[str, Service]) -> ClusterState:
        """Add the Services, and drop the Events of deleted ones that had the same names."""
        uids = {("Service", key): service.uid for key, service in services.items()}
        events = (
            event
            for event in self.events
            if event.about_uid in ("", uids.get((event.about_kind, event.about), event.about_uid))
        )
        return replace(self, services=services, events=tuple(events))

    def serves(self, service: Service) -> bool:
        """Return whether a Service has the loadBalancerClass of the speakers."""
        return (service.load_balancer_class or "") == self.speaker_flag("lb-class")

    def placements(self, service: str) -> dict[str, ServicePlacement]:
        """Return what each speaker plans for a Service, by node.  `service`: `namespace/name`."""
        plans = {speaker.node: speaker.why.services for speaker in self.speakers if speaker.why}
        return {node: services[service] for node, services in plans.items() if service in services}

    @property
    def node_leases(self) -> tuple[NodeFacts, ...]:
        """The facts that speakers publish about their nodes."""
        return combine(self.leases, self.states)

    @property
    def down_nodes(self) -> dict[str, str]:
        """The nodes that most speakers report as down, and what the controllers do about each, sorted."""
        documents = [controller.document for controller in self.controllers if controller.document]
        return dict(sorted(pair for document in documents for pair in document.down_nodes.items()))

    @property
    def vips(self) -> dict[str, list[str]]:
        """All addresses of Services of the speakers' class, each with the Services that have it, sorted."""
        vips: dict[str, list[str]] = {}
        for key, service in sorted(self.services.items()):
            is_ours = self.serves(service) or not self.speakers
            if service.is_load_balancer and is_ours:
                for ip in filter(None, service.ingress_ips):
                    vips.setdefault(ip, []).append(key)
        return vips


@dataclass(frozen=True, slots=True)
class ReadOptions:
    """Selects the data that `ClusterReader` reads."""

    kinds: frozenset[str] = frozenset()
    """Plural names of resources; empty means all."""
    speakers: bool = True
    """Fetch `/status` from the pods of speakers and controllers."""
    why: bool = False
    """Fetch `/why` from the speakers, too."""
    why_only: str = ""
    """The Services in `/why`: `NAMESPACE/NAME`, `NAME` or `NAMESPACE/`.  Without it, only witnesses are
    asked, and only in a small cluster."""
    host: bool = False
    """Fetch `/host` from the speakers, too, and read the `Surroundings`."""
    ask_lan: bool = False
    """Let the witnesses ask the LAN again before they answer.  All its hosts must process the queries."""
    summary: bool = False
    """Read no more of Services and Events than `overview` needs."""


@dataclass(frozen=True, slots=True)
class Source:
    """A kind of API object, and how to read it."""

    resource: Resource
    decode: Callable[[bytes], Any]
    ours: bool = True
    """True if only the objects in Crier's namespace are read."""
    labels: str = ""
    """Label selector of the objects."""
    optional: bool = False
    """True if a missing permission is no gap, because roles for older versions do not contain it."""


SOURCES: Final = (
    Source(resources.SERVICES, Service.decode, ours=False),
    Source(resources.ENDPOINT_SLICES, EndpointSlice.decode, ours=False),
    Source(resources.NODES, Node.decode, ours=False),
    Source(resources.EVENTS, Event.decode, ours=False),
    Source(resources.IP_ADDRESS_POOLS, PoolObject.decode),
    Source(resources.L2_ADVERTISEMENTS, L2AdvertisementObject.decode),
    Source(resources.BGP_ADVERTISEMENTS, BgpAdvertisementObject.decode),
    Source(resources.BGP_PEERS, BgpPeerObject.decode),
    Source(resources.SERVICE_L2_STATUSES, ServiceL2Status.decode),
    Source(resources.SERVICE_BGP_STATUSES, ServiceBgpStatus.decode),
    Source(resources.CONFIGURATION_STATES, ConfigurationState.decode),
    Source(resources.LEASES, NodeFacts.decode, labels=f"{LABEL}={LABEL_VALUE}", optional=True),
)


class ClusterReader:
    """Reads one `ClusterState`."""

    def __init__(self, api: Api, namespace: str, pods: PodClient) -> None:
        self._api = api
        self._namespace = namespace
        self._pods = pods
        self._objects: dict[str, tuple[Any, ...]] = {}
        self._gaps: dict[str, str] = {}
        self._unknown: list[str] = []
        self._faults: dict[ObjectName, str] = {}
        self._forbidden = False
        self._speakers: dict[str, Speaker] = {}
        self._completer = Completer()
        self._controllers: list[Controller] = []

    async def read(self, options: ReadOptions = ReadOptions()) -> ClusterState:
        """Read the cluster.

        Raises Unavailable if the API server does not answer.  Other errors become gaps.
        """
        async with trio.open_nursery() as nursery:
            for source in SOURCES:
                if options.kinds and source.resource.plural not in options.kinds:
                    continue
                if source.resource is resources.EVENTS:
                    nursery.start_soon(self._list_events, source, options)
                elif source.resource is resources.SERVICES and options.summary:
                    nursery.start_soon(self._list, replace(source, decode=_summarize))
                else:
                    nursery.start_soon(self._list, source)
            if options.speakers:
                nursery.start_soon(self._read_pods, options)
            surroundings = await read_surroundings(self._api, self._namespace) if options.host else NOT_READ
        return self._make_state(options, surroundings)

    def _make_state(self, options: ReadOptions, surroundings: Surroundings) -> ClusterState:
        """Put together all that was read."""
        # the page has the controller's copy of the Services
        left_out = {each.resource.plural for each in SOURCES} - {*self._objects, "services"}
        if options.summary:
            left_out.add("annotations")
        objects = self._objects
        return ClusterState(
            namespace=self._namespace,
            at=time.time(),
            slices=objects.get("endpointslices", ()),
            nodes={node.name: node for node in objects.get("nodes", ())},
            pools={pool.name: pool for pool in objects.get("ipaddresspools", ())},
            l2_advertisements=objects.get("l2advertisements", ()),
            bgp_advertisements=objects.get("bgpadvertisements", ()),
            peers=objects.get("bgppeers", ()),
            l2_statuses=objects.get("servicel2statuses", ()),
            bgp_statuses=objects.get("servicebgpstatuses", ()),
            states=objects.get("configurationstates", ()),
            leases=objects.get("leases", ()),
            events=tuple(
                event
                for event in sorted(objects.get("events", ()), key=lambda event: event.last)
                if event.component in EVENT_SOURCES
            ),
            speakers=tuple(sorted(self._speakers.values(), key=lambda each: (each.node, each.pod.name))),
            controllers=tuple(sorted(self._controllers, key=lambda controller: controller.pod.name)),
            gaps=dict(sorted(self._gaps.items())),
            unknown_kinds=tuple(sorted(self._unknown)),
            unread={**dict.fromkeys(left_out, NOT_NEEDED), **surroundings.unread},
            surroundings=surroundings,
            faults=dict(sorted(self._faults.items())),
            forbidden=self._forbidden,
        ).with_services({service.key: service for service in objects.get("services", ())})

    async def _list_events(self, source: Source, options: ReadOptions) -> None:
        about = ",involvedObject.kind=Service" if options.summary else ""
        patience = EVENTS_PATIENCE if options.summary else math.inf
        for name in EVENT_SOURCES:
            await self._list(source, fields=f"source={name}{about}", max_size=MAX_EVENTS, patience=patience)

    async def _list(
        self,
        source: Source,
        fields: str = "",
        max_size: float = math.inf,
        patience: float = math.inf,
    ) -> None:
        """Read the objects of one kind, but stop after `max_size` bytes or `patience` seconds."""
        kind, size = source.resource, 0
        objects: list[Any] = []
        pages = self._api.list_pages(
            kind,
            namespace=self._namespace if source.ours else None,
            label_selector=source.labels,
            field_selector=fields,
        )
        try:
            with trio.move_on_after(patience) as time_limit:
                async with aclosing(pages):
                    async for page in pages:
                        for item in map(bytes, page.items):
                            size += len(item)
                            try:
                                objects.append(source.decode(item))
                            except DecodeError as problem:
                                self._faults[ObjectName.read(kind, item)] = str(problem)
                        if size > max_size:
                            self._gaps[kind.plural] = (
                                f"only the first {len(objects)} were read, because they are large"
                            )
                            break
            if time_limit.cancelled_caught:
                self._gaps[kind.plural] = f"only the first {len(objects)} were read within {patience:g} s"
        except Unavailable:
            raise
        except NotFound:
            self._unknown.append(kind.plural)
            self._gaps[kind.plural] = f"the cluster has no {kind.plural}: Crier's CRDs are not installed"
        except ApiError as problem:
            if not (source.optional and isinstance(problem, Forbidden)):
                self._forbidden |= isinstance(problem, Forbidden)
                self._gaps[kind.plural] = problem.message
        self._objects[kind.plural] = (*self._objects.get(kind.plural, ()), *objects)

    async def _read_pods(self, options: ReadOptions) -> None:
        for labels in POD_SELECTORS:
            await self._list(Source(resources.PODS, ProgramPod.decode, labels=labels))
        pods = {pod.name: pod for pod in self._objects["pods"] if pod.phase not in ("Succeeded", "Failed")}
        async with trio.open_nursery() as nursery:
            for pod in pods.values():
                if pod.component == "controller":
                    nursery.start_soon(self._read_controller, pod)
            await self._read_speakers([pod for pod in pods.values() if pod.component == "speaker"], options)

    async def _read_speakers(self, pods: list[ProgramPod], options: ReadOptions) -> None:
        """Ask all speakers.  If most witnesses are silent, others take their place."""
        pods = sorted(pods, key=lambda pod: (not pod.ready, pod.name))
        waiting = enumerate(pods)

        async def read_next() -> None:  # one speaker after the other, so that its requests share a connection
            for number, pod in waiting:
                await self._read_speaker(pod, options, "all" if number < WITNESSES else "own")

        async with trio.open_nursery() as nursery:
            for _ in range(MAX_AT_ONCE):
                nursery.start_soon(read_next)
        answered = [pod for pod in pods if (each := self._speakers.get(pod.name)) and each.document]
        others = [pod for pod in answered if pod not in pods[:WITNESSES]]
        full_reports = len(answered) - len(others)
        missing = max(0, WITNESSES // 2 - full_reports)
        async with trio.open_nursery() as nursery:
            for pod in others[:missing]:
                nursery.start_soon(self._read_speaker, pod, options, "all")
        await self._mark_replaced()
        for name, speaker in self._speakers.items():
            if speaker.document is not None:
                document = speaker.document
                self._speakers[name] = replace(
                    speaker,
                    document=self._completer.complete(document) if document.view == "own" else document,
                    why=speaker.why and self._completer.complete_why(speaker.why),
                )

    async def _read_speaker(self, pod: ProgramPod, options: ReadOptions, view: str) -> None:
        try:
            document = await self._ask_status(pod, options, view)
            why = await self._ask_why(pod, options, view, document)
        except Unreachable as problem:
            if (newest := await self._read_again(pod)) is not None:
                newest = replace(newest, terminating=newest.terminating or newest != pod)  # it was replaced
                self._speakers[pod.name] = Speaker(newest, error=str(problem))
            return
        speaker = Speaker(pod, document, why=why)
        if options.host:
            speaker = await self._add_host(
                speaker, away={each.name for each in document.members if each.away}
            )
        self._speakers[pod.name] = speaker

    async def _ask_status(self, pod: ProgramPod, options: ReadOptions, view: str) -> SpeakerDocument:
        path = "/status?lan=now" if options.ask_lan and view == "all" else "/status"
        document = await self._pods.ask(pod, f"{path}#view={view}", SpeakerDocument)
        return document if document.view == "own" else self._completer.complete(document)

    async def _ask_why(
        self, pod: ProgramPod, options: ReadOptions, view: str, status: SpeakerDocument
    ) -> WhyDocument | None:
        """Return the speaker's `/why`; None if it is not wanted.  See `ReadOptions.why_only`."""
        is_small = len(status.vips) * len(status.members) <= MAX_LISTED
        is_affordable = bool(options.why_only) or (view == "all" and is_small)
        if not options.why or not is_affordable:
            return None
        query = urlencode({"view": view, "only": options.why_only})
        return self._completer.complete_why(await self._pods.ask(pod, f"/why#{query}", WhyDocument))

    async def _add_host(self, speaker: Speaker, away: set[str]) -> Speaker:
        """Return the speaker with its `/host`.  `away`: the nodes whose speakers it knows to be away."""
        asked_at = time.time()
        try:  # may take seconds, because the speaker connects to the gossip ports of other speakers
            host = await self._pods.ask(speaker.pod, "/host", HostDocument)
        except Unreachable as problem:
            newest = await self._read_again(speaker.pod)  # an update may just have ended it
            should_answer = newest is not None and newest.ready and not newest.terminating
            return replace(speaker, host_error=str(problem)) if should_answer else speaker
        skew = clock_skew(asked_at, host.time, time.time())
        return replace(speaker, host=await self._confirm(speaker.pod, host, away), skew=skew)

    async def _mark_replaced(self) -> None:
        """Find the speakers whose gossip port is closed because an update has just ended them."""
        ports = (port for each in self._speakers.values() if each.host for port in each.host.gossip)
        closed = {port.name for port in ports if port.is_faulty}
        suspects = [each for each in self._speakers.values() if each.document and each.node in closed]
        for speaker in suspects[:WITNESSES]:
            if await self._read_again(speaker.pod) != speaker.pod:
                self._speakers[speaker.pod.name] = replace(
                    speaker, pod=replace(speaker.pod, terminating=True)
                )

    async def _confirm(self, pod: ProgramPod, host: HostDocument, away: set[str]) -> HostDocument:
        """Test the gossip ports again that did not answer, because a busy node answers late."""
        failed = {port.name for port in host.gossip if port.is_faulty} - away
        with suppress(Unreachable):
            again = (await self._pods.ask(pod, "/host", HostDocument)).gossip if failed else ()
            second = {port.name: port for port in again if port.name in failed}
            host = msgspec.structs.replace(
                host, gossip=tuple(second.get(each.name, each) for each in host.gossip)
            )
        return host

    async def _read_again(self, pod: ProgramPod) -> ProgramPod | None:
        """Return the present state of a pod that did not answer; None if it was deleted after it was listed.

        Otherwise an update of the speakers would look like a fault.
        """
        pages = self._api.list_pages(
            resources.PODS, namespace=self._namespace, field_selector=f"metadata.name={pod.name}"
        )
        try:
            async with aclosing(pages):
                async for page in pages:
                    return next(map(ProgramPod.decode, map(bytes, page.items)), None)
        except (ApiError, DecodeError):
            pass
        return pod

    async def _read_controller(self, pod: ProgramPod) -> None:
        try:
            document = await self._pods.ask(pod, "/status", ControllerDocument)
        except Unreachable as problem:
            self._controllers.append(Controller(pod, error=str(problem)))
        else:
            self._controllers.append(Controller(pod, document))


def _summarize(data: bytes) -> Service:
    return Service.decode_for_speaker(data, frozenset())


def clock_skew(asked_at: float, node_time: float, answered_at: float) -> float:
    """Return the least number of seconds by which the node's clock is ahead of this machine's clock.

    A negative number means that the node's clock is behind.  The node read its clock at an unknown moment
    between `asked_at` and `answered_at`, so a time between them counts as no difference.
    """
    if node_time < asked_at:
        return node_time - asked_at
    return max(0.0, node_time - answered_at)
