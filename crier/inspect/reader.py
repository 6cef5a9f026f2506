"""Reads the state of a cluster (`ClusterState`) from the Kubernetes API and from Crier's pods.

A kind that cannot be read is `Unread`, and listed in `read_errors`.  The rest is still returned, so `crier`
also helps when a part of the cluster is broken.

To keep the documents of a large cluster small, a few speakers return the view `all`, which covers the whole
cluster.  The rest return the short view `own`, with only their own part, and `DocumentCompleter` fills in
what that leaves out.  Without `ReadOptions.asks_everybody`, `selection.py` decides which of the rest are
asked at all, and `inference.py` builds the documents of the others.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final
from urllib.parse import urlencode

import msgspec
import trio

from crier.documents.profiles import SMALL_CLUSTER
from crier.documents.speaker_documents import (
    ControllerDocument,
    HostDocument,
    SpeakerDocument,
    WhyDocument,
)
from crier.inspect.cluster import ClusterState, Controller, Speaker
from crier.inspect.focus import select_services
from crier.inspect.incidents import read_record
from crier.inspect.inference import infer_speakers
from crier.inspect.objects import Event, ProgramPod
from crier.inspect.pod_client import MAX_AT_ONCE, PodClient, Unreachable, Via, add_query
from crier.inspect.selection import FIRST_VIEWS, MAX_ROUNDS, choose_speakers
from crier.inspect.short_documents import FULL_VIEW_SPEAKERS, MAX_LISTED, DocumentCompleter
from crier.inspect.surroundings import NOT_NEEDED, NOT_READ, ObjectName, Surroundings, read_surroundings
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import ApiError, Forbidden, NotFound, Unavailable
from crier.kube.model.advertisement import L2AdvertisementObject
from crier.kube.model.bgpadvertisement import BgpAdvertisementObject
from crier.kube.model.bgppeer import BgpPeerObject
from crier.kube.model.dynamic_pools import STATE_LEASE, DynamicState, StateLease
from crier.kube.model.endpoints import SERVICE_LABEL, EndpointSlice
from crier.kube.model.errors import DecodeError
from crier.kube.model.incidents import Incident
from crier.kube.model.node import Node
from crier.kube.model.node_facts import LABEL, LABEL_VALUE, NodeFacts
from crier.kube.model.pool import PoolObject
from crier.kube.model.reduced_peers import parse_reduced_peers
from crier.kube.model.service import Service
from crier.kube.model.states import (
    CONTROLLER_STATE,
    SERVICE_NAME_LABEL,
    ConfigurationState,
    ServiceBgpStatus,
    ServiceL2Status,
)
from crier.kube.resources import Resource

POD_SELECTORS: Final = ("app=metallb", "app.kubernetes.io/component in (controller,speaker)")
"""Label selectors that find the pods of the controller and the speakers, of Crier or MetalLB.  The first one
fits an installation from the manifests, the second one an installation with Helm."""
LAN_CHECKERS: Final = 3
"""Number of speakers that ask the LAN for a VIP at once.  A switch may limit the owner's ARP replies."""
EVENT_SOURCES: Final = ("metallb-speaker", "metallb-controller")
EVENTS_TIMEOUT: Final = 1.5
"""Seconds for which the status page waits for the Events of each source.  It is useful without them."""
MAX_SELECTED: Final = 64
"""Largest number of Services in one label selector."""
MAX_EVENTS: Final = 32 * 1024 * 1024
"""Bytes of Events after which no more are read.  Any user can create Events of a MiB that name Crier as
source.
"""


@dataclass(frozen=True, slots=True)
class ReadOptions:
    """Selects the data that `ClusterReader` reads."""

    kinds: frozenset[str] = frozenset()
    """Plural names of resources; empty means all."""
    speakers: bool = True
    """Fetch `/status` from the pods of speakers and controllers."""
    why: bool = False
    """Also fetch each speaker's `/why`, which says for each Service which nodes may announce it."""
    why_only: str = ""
    """Limits `/why` to `NAMESPACE/NAME`, `NAME` or `NAMESPACE/`.  Without a limit, `/why` is large, so it is
    fetched only from a few speakers, and only in a small cluster.
    """
    host: bool = False
    """Also fetch each speaker's `/host` (interfaces, routes, sysctls and tests of gossip ports), and read
    other programs' objects that can break Crier, such as NetworkPolicies.
    """
    recheck_lan: bool = False
    """Let a few speakers send new ARP or NDP requests for the VIPs first, which the whole LAN gets."""
    summary: bool = False
    """For the status page: read only the Events of Services, and drop most annotations and labels."""
    asks_everybody: bool = True
    """False lets most speakers of a large cluster be inferred.  That is only for reports to people: a
    subcommand that changes something needs each speaker's own word, and JSON has each speaker's counters.
    """
    focus: str = ""
    """Limits Services, their objects and the VIPs to the focus of `NAME` or `NAMESPACE/NAME` (`focus.py`)."""


@dataclass(frozen=True, slots=True)
class Source:
    """A kind of API object, and how to read it."""

    resource: Resource
    decode: Callable[[bytes], Any]
    in_own_namespace: bool = True
    """True if only the objects in Crier's namespace are read."""
    labels: str = ""
    """Label selector of the objects."""
    service_label: str = ""
    """The label with the name of the Service to which an object belongs."""


SOURCES: Final = (
    Source(resources.SERVICES, Service.decode, in_own_namespace=False),
    Source(
        resources.ENDPOINT_SLICES, EndpointSlice.decode, in_own_namespace=False, service_label=SERVICE_LABEL
    ),
    Source(resources.NODES, Node.decode, in_own_namespace=False),
    Source(resources.EVENTS, Event.decode, in_own_namespace=False),
    Source(resources.IP_ADDRESS_POOLS, PoolObject.decode),
    Source(resources.L2_ADVERTISEMENTS, L2AdvertisementObject.decode),
    Source(resources.BGP_ADVERTISEMENTS, BgpAdvertisementObject.decode),
    Source(resources.BGP_PEERS, BgpPeerObject.decode),
    Source(resources.SERVICE_L2_STATUSES, ServiceL2Status.decode, service_label=SERVICE_NAME_LABEL),
    Source(resources.SERVICE_BGP_STATUSES, ServiceBgpStatus.decode, service_label=SERVICE_NAME_LABEL),
    Source(resources.CONFIGURATION_STATES, ConfigurationState.decode),
    Source(resources.LEASES, NodeFacts.decode, labels=f"{LABEL}={LABEL_VALUE}"),
)


class ClusterReader:
    """Reads one `ClusterState`, with all requests in parallel.  Use a new reader for each reading."""

    def __init__(self, api: Api, namespace: str, pods: PodClient) -> None:
        self._api = api
        self._namespace = namespace
        self._pods = pods
        self._objects: dict[str, tuple[Any, ...]] = {}
        self._read_errors: dict[str, str] = {}
        self._unknown_kinds: list[str] = []
        self._invalid_objects: dict[ObjectName, str] = {}
        self._forbidden_kinds: set[str] = set()
        self._speakers: dict[str, Speaker] = {}
        self._asked_for_full_view: set[str] = set()
        self._completer = DocumentCompleter()
        self._controllers: list[Controller] = []
        self._incidents: list[Incident] = []
        self._focus: frozenset[str] = frozenset()
        self._other_vips: dict[str, str] = {}
        self._knows_focus, self._has_objects = trio.Event(), trio.Event()

    @cached_property
    def _batch(self) -> Api:
        return self._api.for_batch()

    async def read(self, options: ReadOptions = ReadOptions()) -> ClusterState:
        """Read the cluster.

        Raises Unavailable if the API server does not respond.  Other errors go into `read_errors`.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._list_objects, options)
            if not options.kinds or "leases" in options.kinds:
                nursery.start_soon(self._read_incidents)
            if options.speakers:
                nursery.start_soon(self._read_pods, options)
            surroundings = await read_surroundings(self._batch, self._namespace) if options.host else NOT_READ
        dynamic_pools = await self._read_dynamic_pools()
        return replace(self._make_state(options, surroundings), dynamic_pools=dynamic_pools).mark_unread()

    async def _list_objects(self, options: ReadOptions) -> None:
        """List all requested kinds but the pods."""
        async with trio.open_nursery() as nursery:
            for source in SOURCES:
                if options.kinds and source.resource.plural not in options.kinds:
                    continue
                if source.resource is resources.EVENTS:
                    nursery.start_soon(self._list_events, source, options)
                elif source.resource is resources.SERVICES:
                    nursery.start_soon(self._list_services, source, options)
                elif source.service_label and options.focus:
                    nursery.start_soon(self._list_in_focus, source)
                else:
                    nursery.start_soon(self._list, source)
        if resources.BGP_PEERS.plural in self._forbidden_kinds:
            await self._read_reduced_peers()
        self._has_objects.set()

    async def _read_reduced_peers(self) -> None:
        """Use the controller's copy of the BGPPeers, if there is one."""
        plural, selector = resources.BGP_PEERS.plural, f"metadata.name={CONTROLLER_STATE}"
        pages = self._api.list_pages(
            resources.CONFIGURATION_STATES, namespace=self._namespace, field_selector=selector
        )
        with suppress(ApiError, DecodeError):
            for item in [item async for page in pages for item in page.items]:
                self._objects[plural] = parse_reduced_peers(
                    ConfigurationState.decode(bytes(item)).reduced_peers
                )
                self._forbidden_kinds.remove(plural)
                del self._read_errors[plural]

    async def _list_services(self, source: Source, options: ReadOptions) -> None:
        if not options.focus:
            await self._list(replace(source, decode=_decode_service_summary) if options.summary else source)
            return
        await self._list(replace(source, decode=bytes))
        items = self._objects["services"]
        chosen = select_services(items, options.focus)
        self._objects["services"] = tuple(self._decode_valid(source, chosen or items))
        if chosen:
            self._focus = frozenset(service.key for service in self._objects["services"])
        self._knows_focus.set()

    async def _list_in_focus(self, source: Source) -> None:
        """List the objects of the Services in the focus, and of all others with the same names."""
        await self._knows_focus.wait()
        names = sorted({key.partition("/")[2] for key in self._focus})
        labels = f"{source.service_label} in ({','.join(names)})"
        await self._list(replace(source, labels=labels) if 0 < len(names) <= MAX_SELECTED else source)

    async def _read_incidents(self) -> None:
        with suppress(ApiError):  # the list of the speakers' Leases reports that
            self._incidents = await read_record(self._batch, self._namespace)

    async def _read_dynamic_pools(self) -> DynamicState:
        """Read the addresses that pools have got by DHCP or from the LAN's IPv6 prefix.  The controller
        stores them in the Lease `STATE_LEASE`.
        """
        if not any(pool.is_dynamic for pool in self._objects.get("ipaddresspools", ())):
            return DynamicState()
        selector = f"metadata.name={STATE_LEASE}"  # the user's role may only list Leases
        pages = self._api.list_pages(resources.LEASES, namespace=self._namespace, field_selector=selector)
        try:
            for item in [item async for page in pages for item in page.items]:
                return StateLease.decode(bytes(item)).state or DynamicState()
        except Unavailable:
            raise
        except DecodeError:
            pass
        except ApiError as problem:  # the pools' addresses are unknown, too
            self._note_error(resources.IP_ADDRESS_POOLS, problem)
        return DynamicState()

    def _note_error(self, kind: Resource, problem: ApiError) -> None:
        self._read_errors[kind.plural] = problem.message
        if isinstance(problem, Forbidden):
            self._forbidden_kinds.add(kind.plural)

    def _make_state(self, options: ReadOptions, surroundings: Surroundings) -> ClusterState:
        """Put together all that was read."""
        # Checks that need `unread` data are skipped.  The Services never count as unread: the status page
        # adds the controller's copy of them later.
        left_out = {each.resource.plural for each in SOURCES} - {*self._objects, "services"}
        if options.summary:
            left_out.add("annotations")
        objects = self._objects
        return ClusterState(
            namespace=self._namespace,
            read_at=time.time(),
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
            incidents=tuple(self._incidents),
            events=tuple(
                event
                for event in sorted(objects.get("events", ()), key=lambda event: event.last)
                if event.component in EVENT_SOURCES
            ),
            speakers=tuple(sorted(self._speakers.values(), key=lambda each: (each.node, each.pod.name))),
            controllers=tuple(sorted(self._controllers, key=lambda controller: controller.pod.name)),
            read_errors=dict(sorted({**self._read_errors, **surroundings.errors}.items())),
            unknown_kinds=tuple(sorted(self._unknown_kinds)),
            unread={**dict.fromkeys(left_out, NOT_NEEDED), **surroundings.unread},
            surroundings=surroundings,
            invalid_objects=dict(sorted(self._invalid_objects.items())),
            forbidden_kinds=frozenset(self._forbidden_kinds),
            is_read_directly=self._pods.via is Via.NODE,
            focus=self._focus,
            other_vips=self._other_vips,
        ).with_services({service.key: service for service in objects.get("services", ())})

    async def _list_events(self, source: Source, options: ReadOptions) -> None:
        about = ",involvedObject.kind=Service" if options.summary else ""
        if options.focus:
            about = f",involvedObject.name={options.focus.rpartition('/')[2]}"
            await self._knows_focus.wait()
            about = about if self._focus else ""  # only a Service's name is safe in a selector
        timeout = EVENTS_TIMEOUT if options.summary else math.inf
        for name in EVENT_SOURCES:
            await self._list(source, fields=f"source={name}{about}", max_size=MAX_EVENTS, timeout=timeout)

    async def _list(
        self, source: Source, fields: str = "", max_size: float = math.inf, timeout: float = math.inf
    ) -> None:
        """Read the objects of one kind, but stop after `max_size` bytes or `timeout` seconds."""
        kind, size, errors = source.resource, 0, self._read_errors
        objects: list[Any] = []
        # The speakers' tests take longest, and wait for the list of pods.  Events may have a timeout.
        api = self._api if kind in (resources.PODS, resources.EVENTS) else self._batch
        pages = api.list_pages(
            kind,
            namespace=self._namespace if source.in_own_namespace else None,
            label_selector=source.labels,
            field_selector=fields,
        )
        try:
            with trio.move_on_after(timeout) as time_limit:
                async with aclosing(pages):
                    async for page in pages:
                        items = list(map(bytes, page.items))
                        objects += self._decode_valid(source, items)
                        size += sum(map(len, items))
                        if size > max_size:
                            errors[kind.plural] = (
                                f"only the first {len(objects)} were read, because they are large"
                            )
                            break
            if time_limit.cancelled_caught:
                errors[kind.plural] = f"only the first {len(objects)} were read within {timeout:g} s"
        except Unavailable:
            raise
        except NotFound:
            self._unknown_kinds.append(kind.plural)
            errors[kind.plural] = f"the cluster has no {kind.plural}: Crier's CRDs are not installed"
        except ApiError as problem:
            self._note_error(kind, problem)
        self._objects[kind.plural] = (*self._objects.get(kind.plural, ()), *objects)

    def _decode_valid(self, source: Source, items: Iterable[bytes]) -> Iterator[Any]:
        for item in items:
            try:
                yield source.decode(item)
            except DecodeError as problem:
                self._invalid_objects[ObjectName.read(source.resource, item)] = str(problem)

    async def _read_pods(self, options: ReadOptions) -> None:
        async with trio.open_nursery() as nursery:
            for labels in POD_SELECTORS:
                nursery.start_soon(self._list, Source(resources.PODS, ProgramPod.decode, labels=labels))
        pods = {pod.name: pod for pod in self._objects["pods"] if pod.phase not in ("Succeeded", "Failed")}
        async with trio.open_nursery() as nursery:
            for pod in pods.values():
                if pod.component == "controller":
                    nursery.start_soon(self._read_controller, pod)
            await self._read_speakers([pod for pod in pods.values() if pod.component == "speaker"], options)

    async def _read_speakers(self, pods: list[ProgramPod], options: ReadOptions) -> None:
        """Fetch the view `all` from the first few speakers, and the view `own` from those that are chosen."""
        pods = sorted(pods, key=lambda pod: (not pod.ready, pod.name))
        asks_all = options.asks_everybody or len(pods) <= SMALL_CLUSTER
        chosen, waiting = (pods, []) if asks_all else (pods[:FIRST_VIEWS], pods[FIRST_VIEWS:])
        await self._ask(chosen, options, full_views=FULL_VIEW_SPEAKERS)
        inferred = await self._ask_or_infer(waiting, options) if waiting else []
        if not inferred:
            await self._fetch_missing_full_views(pods, options)
        await self._mark_replaced_pods()
        self._speakers = {name: self._complete(speaker) for name, speaker in self._speakers.items()}
        self._speakers |= {each.pod.name: each for each in inferred}

    async def _ask_or_infer(self, waiting: list[ProgramPod], options: ReadOptions) -> list[Speaker]:
        """Ask those of the pods that `selection.py` chooses, and return the inferred speakers of the rest."""
        await self._has_objects.wait()
        for _ in range(MAX_ROUNDS):
            known = self._make_state(options, NOT_READ)
            if not (chosen := choose_speakers(known, waiting)):
                return list(infer_speakers(known, waiting))
            await self._ask(chosen, options, full_views=0)
            names = {pod.name for pod in chosen}
            if not (waiting := [pod for pod in waiting if pod.name not in names]):
                break
        await self._ask(waiting, options, full_views=0)
        return []

    async def _ask(self, pods: list[ProgramPod], options: ReadOptions, *, full_views: int) -> None:
        waiting, without_lan = enumerate(pods), replace(options, recheck_lan=False)

        async def read_next() -> None:  # one speaker after the other, so that its requests share a connection
            for number, pod in waiting:
                view = "all" if number < full_views else "own"
                await self._read_speaker(pod, options if number < LAN_CHECKERS else without_lan, view)

        async with trio.open_nursery() as nursery:
            for _ in range(MAX_AT_ONCE):
                nursery.start_soon(read_next)

    async def _fetch_missing_full_views(self, pods: list[ProgramPod], options: ReadOptions) -> None:
        """Ask further speakers for the view `all`, if fewer than half of the first few have returned it."""
        responding = [pod for pod in pods if (each := self._speakers.get(pod.name)) and each.document]
        with_own_view = [pod for pod in responding if pod.name not in self._asked_for_full_view]
        full_views = len(responding) - len(with_own_view)
        async with trio.open_nursery() as nursery:
            for pod in with_own_view[: max(0, FULL_VIEW_SPEAKERS // 2 - full_views)]:
                nursery.start_soon(self._read_speaker, pod, options, "all")

    def _complete(self, speaker: Speaker) -> Speaker:
        """Fill in what the view `own` leaves out."""
        if speaker.document is not None and speaker.document.view == "own":
            speaker = replace(speaker, document=self._completer.complete(speaker.document))
        return replace(speaker, why=speaker.why and self._completer.complete_why(speaker.why))

    async def _read_speaker(self, pod: ProgramPod, options: ReadOptions, view: str) -> None:
        """Fetch one speaker's documents, or note why that has failed.  A deleted pod is left out."""
        of_host = Speaker(pod)
        if view == "all":
            self._asked_for_full_view.add(pod.name)

        async def read_host() -> None:
            nonlocal of_host
            if options.host:
                of_host = await self._fetch_host(pod)

        async with trio.open_nursery() as nursery:
            if view == "all":  # only these few speakers get a second connection
                nursery.start_soon(read_host)
            try:
                document = await self._fetch_status(pod, options, view)
                why = await self._fetch_why(pod, options, view, document)
            except Unreachable as problem:
                await self._note_silent_speaker(pod, str(problem))
                nursery.cancel_scope.cancel()
                return
        if view != "all":
            await read_host()
        host = of_host.host and await self._retest_ports(pod, of_host.host, document)
        self._speakers[pod.name] = replace(of_host, document=document, why=why, host=host)
        self._give_up_on_faulty_nodes(document, host)

    def _give_up_on_faulty_nodes(self, status: SpeakerDocument, host: HostDocument | None) -> None:
        """Shorten the wait for the pods whose silence a speaker's reports explain.

        The controller needs its node to forward packets.  A speaker does not, as it has the node's network.
        """
        dead = {port.name for port in host.gossip if not port.node_answers} if host else set()
        not_forwarding = {test.node for test in status.failed_tests}
        if status.may_not_forward or (host and host.sysctls.get("all", {}).get("forwarding") == 0):
            not_forwarding.add(status.node)
        self._pods.give_up_soon(
            lambda pod: pod.node in dead or (pod.component == "controller" and pod.node in not_forwarding)
        )

    async def _note_silent_speaker(self, pod: ProgramPod, error: str) -> None:
        if (newest := await self._reread_pod(pod)) is not None:
            # A pod that has changed since it was listed is being replaced, as in a rolling update.
            newest = replace(newest, terminating=newest.terminating or newest != pod)
            self._speakers[pod.name] = Speaker(newest, error=error)

    async def _fetch_status(self, pod: ProgramPod, options: ReadOptions, view: str) -> SpeakerDocument:
        path = "/status?lan=now" if options.recheck_lan and view == "all" else "/status"
        document = await self._pods.fetch(pod, add_query(path, view=view), SpeakerDocument)
        if options.focus:
            document = await self._keep_focus(document)
        # `complete` expands the compact JSON.  The view `own` must wait until all full views have arrived.
        return document if document.view == "own" else self._completer.complete(document)

    async def _keep_focus(self, document: SpeakerDocument) -> SpeakerDocument:
        """Remove the reports about VIPs outside the focus, and note their owners."""
        await self._knows_focus.wait()
        kept = []
        for vip in document.vips:
            if self._focus and self._focus.isdisjoint(vip.services):
                self._other_vips[vip.address] = vip.owner or ""
            else:
                kept.append(vip)
        return msgspec.structs.replace(document, vips=tuple(kept))

    async def _fetch_why(
        self, pod: ProgramPod, options: ReadOptions, view: str, status: SpeakerDocument
    ) -> WhyDocument | None:
        """Return the speaker's `/why`; None if it is not wanted.  See `ReadOptions.why_only`."""
        # Without `why_only`, the document has an entry for each VIP and node.
        is_small = len(status.vips) * len(status.members) <= MAX_LISTED
        is_affordable = bool(options.why_only) or (view == "all" and is_small)
        if not options.why or not is_affordable:
            return None
        query = urlencode({"view": view, "only": options.why_only})
        return self._completer.complete_why(await self._pods.fetch(pod, f"/why?{query}", WhyDocument))

    async def _fetch_host(self, pod: ProgramPod) -> Speaker:
        """Return a speaker with only its `/host`, or with the reason why that is missing."""
        sent_at = time.time()
        try:  # may take seconds, because the speaker connects to the gossip ports of other speakers
            host = await self._pods.fetch(pod, "/host", HostDocument)
        except Unreachable as problem:
            newest = await self._reread_pod(pod)  # an update may just have ended it
            should_answer = newest is not None and newest.ready and not newest.terminating
            return Speaker(pod, host_error=str(problem) if should_answer else "")
        return Speaker(pod, host=host, skew=clock_skew(sent_at, host.time, time.time()))

    async def _mark_replaced_pods(self) -> None:
        """Mark as terminating the speakers that a rolling update has ended during this reading.

        Such a speaker has still responded, but its peers have then found its gossip port closed.  Without the
        mark, that would be reported as a fault.
        """
        ports = (port for each in self._speakers.values() if each.host for port in each.host.gossip)
        closed = {port.name for port in ports if port.is_faulty}
        suspects = [each for each in self._speakers.values() if each.document and each.node in closed]
        # Reread only the first few pods, to limit the requests.
        for speaker in suspects[:FULL_VIEW_SPEAKERS]:
            if await self._reread_pod(speaker.pod) != speaker.pod:
                self._speakers[speaker.pod.name] = replace(
                    speaker, pod=replace(speaker.pod, terminating=True)
                )

    async def _retest_ports(
        self, pod: ProgramPod, host: HostDocument, status: SpeakerDocument
    ) -> HostDocument:
        """Let a speaker repeat its failed tests of gossip ports, because a busy node replies late."""
        with_stopped_speaker = {member.name for member in status.members if member.away}
        failed = {port.name for port in host.gossip if port.is_faulty} - with_stopped_speaker
        with suppress(Unreachable):
            new_tests = (await self._pods.fetch(pod, "/host", HostDocument)).gossip if failed else ()
            retested = {port.name: port for port in new_tests if port.name in failed}
            host = msgspec.structs.replace(
                host, gossip=tuple(retested.get(each.name, each) for each in host.gossip)
            )
        return host

    async def _reread_pod(self, pod: ProgramPod) -> ProgramPod | None:
        """Return the present state of a pod that did not respond; None if it was deleted after it was listed.

        Without this, a rolling update of the speakers would look like a fault.
        """
        pages = self._api.list_pages(
            resources.PODS, namespace=self._namespace, field_selector=f"metadata.name={pod.name}"
        )
        try:
            async with aclosing(pages):
                async for page in pages:
                    return next(map(ProgramPod.decode, map(bytes, page.items)), None)
        except ApiError, DecodeError:
            pass
        return pod

    async def _read_controller(self, pod: ProgramPod) -> None:
        try:
            document = await self._pods.fetch(pod, "/status", ControllerDocument)
        except Unreachable as problem:
            self._controllers.append(Controller(pod, error=str(problem)))
        else:
            self._controllers.append(Controller(pod, document))


def _decode_service_summary(data: bytes) -> Service:
    """Decode a Service without most of its annotations and labels, which saves memory."""
    return Service.decode_for_speaker(data, labels=frozenset(), with_history=True)


def clock_skew(sent_at: float, node_time: float, received_at: float) -> float:
    """Return the least number of seconds by which the node's clock is ahead of this machine's clock.

    A negative number means that the node's clock is behind.  The node read its clock at an unknown moment
    between `sent_at` and `received_at`, so a time between them counts as no difference.
    """
    if node_time < sent_at:
        return node_time - sent_at
    return max(0.0, node_time - received_at)
