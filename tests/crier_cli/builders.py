"""Builds cluster states for tests."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

import msgspec

from crier.diagnosis.checks.vip.all_vips import vip_lines
from crier.diagnosis.diagnose import diagnose
from crier.documents.speaker_documents import (
    ControllerDocument,
    HostDocument,
    PortCheck,
    SpeakerDocument,
    SpeakerInterface,
    SpeakerMember,
    SpeakerVip,
    WhyDocument,
)
from crier.inspect.cluster import ClusterState, Controller, Speaker
from crier.inspect.objects import Event, ProgramPod
from crier.inspect.surroundings import Surroundings
from crier.kube.model.annotations import AVOIDED_NODES_ANNOTATION
from crier.kube.model.avoided_nodes import AvoidedNode, format_avoided
from crier.kube.model.states import ServiceBgpStatus, ServiceL2Status
from crier_cli.common.election import elect
from crier_cli.doctor import Check
from speaker.ipc.messages import Vip
from tests.speaker.controlplane.builders import (
    SPACE,
    ad_object,
    endpoint,
    node,
    pool_object,
    service,
    slice_of,
)

NODES = ("iris1", "iris2", "iris3")
POOL = "10.20.30.0/24"
AT = 1_800_000_000.0


def doctor_checks(state: ClusterState) -> list[Check]:
    """Return the checks of `crier doctor`."""
    return [Check.from_finding(finding) for finding in diagnose(state)]


def pod(
    of: str, component: str = "speaker", *, ready: bool = True, arguments: Iterable[str] = ()
) -> ProgramPod:
    return ProgramPod(
        name=f"{component}-{of}", component=component, node=of, ip="192.0.2.1", phase="Running", ready=ready,
        restarts=0, arguments=tuple(arguments),
    )  # fmt: skip


def event(
    about: str,
    reason: str,
    message: str,
    at: str,
    *,
    first: str = "",
    revision: int = 1,
    facts: Mapping[str, str] | None = None,
) -> Event:
    return Event(
        namespace="default", name="x", about_kind="Service", about=about, type="Normal", reason=reason,
        message=message, count=1, first=first or at, last=at, component="metallb-speaker", host="",
        revision=revision, facts=facts or {},
    )  # fmt: skip


def assigned_event(about: str, by: str, at: str, **more: Any) -> Event:
    """Return the Event that a speaker writes when the node `by` starts to announce a Service."""
    return event(about, "nodeAssigned", f'announcing from node "{by}" with protocol "layer2"', at, **more)


def host(name: str, dead: Iterable[str] = (), **fields: Any) -> HostDocument:
    """Return the `/host` document of a healthy node.  The ports of `dead` nodes do not answer it."""
    silence = "no answer within 2 s"
    usual: dict[str, Any] = {
        "interfaces": (SpeakerInterface("eth0", up=True), SpeakerInterface("lo", up=True)),
        "sysctls": {"all": {"rp_filter": 0, "arp_ignore": 0, "arp_announce": 0}},
        "exclude_l2": ("^lo$",),
        "gossip": tuple(
            PortCheck(other, "192.0.2.1", 7946, *((silence, silence) if other in dead else ()))
            for other in NODES
            if other != name
        ),
    }
    return HostDocument(node=name, **{**usual, **fields})


def cluster(
    services: Mapping[str, tuple[str, ...]] | None = None,
    *,
    dead: Iterable[str] = (),
    silent: Iterable[str] = (),
    answering: Mapping[str, Iterable[str]] | None = None,
    drains: Mapping[str, str] | None = None,
    local: Mapping[str, str] | None = None,
    placed: Mapping[str, str] | None = None,
    owners: Mapping[str, str] | None = None,
    pool: str = POOL,
    **fields: Any,
) -> ClusterState:
    """Return the state of a cluster of three nodes.  The reports of its speakers fit to the arguments.

    Args:
        services: the addresses of each Service.  If None, there is one Service, `web`, with one address.
        dead: nodes whose speaker is dead.
        silent: nodes whose speaker does not answer `crier`.
        answering: the nodes that answer for each address.  If None, only the owner answers.
        drains: the annotation `crier.dev/drain` of a node.
        local: the only node with an endpoint of a Service, which has externalTrafficPolicy Local.
        placed: the annotation `crier.dev/node` of a Service.
        owners: the node that has an address, if it is not the first candidate that works.
    """
    named = {"web": ("10.20.30.1",)} if services is None else services
    local = local or {}
    slices = [
        slice_of(name, *(endpoint(where) for where in ([local[name]] if name in local else NODES)))
        for name in named
    ]
    state = ClusterState(
        namespace=SPACE,
        read_at=AT,
        services={
            f"default/{name}": service(
                name, *ips, local=name in local, placed_on=(placed or {}).get(name, "")
            )
            for name, ips in named.items()
        },
        slices=tuple(slices),
        nodes={name: node(name, drain=(drains or {}).get(name, "")) for name in NODES},
        pools={"default": pool_object("default", pool)},
        l2_advertisements=fields.pop("l2_advertisements", (ad_object(),)),
        surroundings=Surroundings(proxy_mode="iptables"),
        controllers=(Controller(pod("c", "controller"), ControllerDocument(leading=True, synced=True)),),
    )
    vips = elect(state).plan.vips
    dead, silent = set(dead), set(silent)
    speakers = tuple(
        Speaker(pod(name, ready=name not in dead), error="no answer within 8 s")
        if name in dead | silent
        else Speaker(pod(name), _document(name, vips, dead, answering, owners or {}), host=host(name, dead))
        for name in NODES
    )
    return replace(state, **{"speakers": speakers, **fields})


def _document(
    name: str,
    vips: Iterable[Vip],
    dead: set[str],
    answering: Mapping[str, Iterable[str]] | None,
    owners: Mapping[str, str],
) -> SpeakerDocument:
    """Return the `/status` document of a speaker."""
    reports = []
    for vip in vips:
        owner = next((candidate for candidate in vip.candidates if candidate not in dead), None)
        owner = owners.get(vip.address, owner)
        answers = owner == name if answering is None else name in answering.get(vip.address, ())
        heard = (owner,) if answering is None else tuple(answering.get(vip.address, ()))
        reports.append(
            SpeakerVip(
                vip.address, vip.services, vip.candidates, vip.tiers, owner, answers,
                answered_by=tuple(filter(None, heard)), answered_at=AT - 10,
            )
        )  # fmt: skip
    members = tuple(
        SpeakerMember(member, "192.0.2.1", 7946, "dead" if member in dead else "alive", member not in dead)
        for member in NODES
    )
    return SpeakerDocument(name, "1", True, members, tuple(reports), time=AT)


def change_documents(state: ClusterState, **fields: Any) -> ClusterState:
    """Change fields of all `/status` documents.  A function gets the name of the node."""
    speakers = []
    for speaker in state.speakers:
        values = {name: value(speaker.node) if callable(value) else value for name, value in fields.items()}
        document = speaker.document and msgspec.structs.replace(speaker.document, **values)
        speakers.append(replace(speaker, document=document))
    return replace(state, speakers=tuple(speakers))


def change_vips(state: ClusterState, change: Callable[[str, SpeakerVip], dict[str, Any]]) -> ClusterState:
    """Change each speaker's report about each VIP.  `change` gets the node and the report."""

    def report(node: str) -> tuple[SpeakerVip, ...]:
        return tuple(
            msgspec.structs.replace(vip, **change(node, vip)) for vip in state.speaker_reports[node].vips
        )

    return change_documents(state, vips=report)


def bgp_statuses(*nodes: str) -> tuple[ServiceBgpStatus, ...]:
    """Return the statuses in which these nodes say that they announce default/web to the peer `tor`."""
    fields: dict[str, Any] = {"namespace": SPACE, "status_service_key": "default/web", "peers": ("tor",)}
    return tuple(ServiceBgpStatus(name=name, node=name, **fields) for name in nodes)


def with_why(state: ClusterState, node: str, **fields: Any) -> ClusterState:
    """Return the cluster with a `/why` document of this node's speaker, which has these fields."""
    why = WhyDocument(node, **fields)
    speakers = (replace(each, why=why) if each.node == node else each for each in state.speakers)
    return replace(state, speakers=tuple(speakers))


def cordon(state: ClusterState, *names: str) -> ClusterState:
    changed = {name: replace(state.nodes[name], cordoned=True, leaving=True) for name in names}
    return replace(state, nodes={**state.nodes, **changed})


def with_avoided_node(state: ClusterState, name: str, seconds: float = 600) -> ClusterState:
    """Let all Services avoid a node, as after an undone move."""
    entry = {
        AVOIDED_NODES_ANNOTATION: format_avoided(
            [AvoidedNode(name, until=state.read_at + seconds, failures=1)]
        )
    }
    services = {
        key: replace(each, annotations={**each.annotations, **entry}) for key, each in state.services.items()
    }
    return replace(state, services=services)


def with_failed_tests(state: ClusterState, *targets: str) -> ClusterState:
    """Let the owners of all VIPs report that test connections through these nodes fail."""
    statuses = tuple(
        ServiceL2Status(
            namespace=SPACE, name=key, node=vip.owner, status_service_key=key, failed_targets=targets
        )
        for vip in vip_lines(state)
        for key in vip.services
    )
    return replace(state, l2_statuses=statuses)
