"""Decodes Kubernetes Events, and the pods of Crier or MetalLB, for the command `crier` and the status page.

The private `...Wire` structs mirror the API's JSON, with only the fields that are needed.  `Event` and
`ProgramPod` are the results.  Both load balancers have the same two components: a controller, and a speaker
on each node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.announcement import pick_facts
from crier.kube.model.wire import MetaWire

MAX_MESSAGE: Final = 2048
"""Number of characters to which the message of an Event is cut."""
DEFAULT_METRICS_PORT: Final = 9120
VARIABLE_PREFIX: Final = "METALLB_"
"""Prefix of environment variables that only pods of Crier and MetalLB have."""


class _AboutWire(msgspec.Struct, frozen=True, gc=False):
    kind: str | None = None
    namespace: str | None = None
    name: str | None = None
    uid: str | None = None


class _SourceWire(msgspec.Struct, frozen=True, gc=False):
    component: str | None = None
    host: str | None = None


class _EventWire(msgspec.Struct, frozen=True, rename="camel"):
    metadata: MetaWire
    involved_object: _AboutWire | None = None
    source: _SourceWire | None = None
    type: str | None = None
    reason: str | None = None
    message: str | None = None
    count: int | None = None
    first_timestamp: str | None = None
    last_timestamp: str | None = None
    event_time: str | None = None

    @property
    def first(self) -> str:
        """Time of the first occurrence.  The API `events.k8s.io` sets only `event_time`."""
        return self.first_timestamp or self.event_time or self.metadata.creation_timestamp or ""

    @property
    def last(self) -> str:
        return self.last_timestamp or self.event_time or self.first

    @property
    def revision(self) -> int:
        version = self.metadata.resource_version or ""
        return int(version) if version.isdecimal() else 0


_EVENT: Final = msgspec.json.Decoder(_EventWire)


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """A core/v1 Event."""

    namespace: str
    """Namespace of the Event object."""
    name: str
    """Name of the Event object."""
    about_kind: str
    """Kind of the object that the Event is about, such as `Service`."""
    about: str
    """The object that the Event is about: `namespace/name`, or `name` if it is cluster-scoped."""
    type: str
    """`Normal` or `Warning`."""
    reason: str
    """What has happened, in one word, such as `IPAllocated`."""
    message: str
    """The text for people, cut to 2,048 characters."""
    count: int
    """Number of occurrences."""
    first: str
    """Time of the first occurrence (RFC 3339)."""
    last: str
    """Time of the last occurrence (RFC 3339)."""
    component: str
    """`metallb-controller` or `metallb-speaker`."""
    host: str
    """The node of the program that wrote it; "" if the Event names none."""
    revision: int = 0
    """The resource version, by which Events of the same second are sorted; 0 if it is not a number."""
    facts: Mapping[str, str] = field(default_factory=dict)
    """The annotations of Crier, such as the node that announces a Service."""
    about_uid: str = ""
    """UID of the object that the Event is about."""

    @classmethod
    def decode(cls, data: bytes) -> Event:
        """Decode a JSON object.  Raises DecodeError."""
        event = wire.decode(_EVENT, data)
        meta = wire.require_name(event.metadata, namespaced=True)
        about = event.involved_object or _AboutWire()
        source = event.source or _SourceWire()
        return cls(
            namespace=meta.namespace or "",
            name=meta.name,
            about_kind=about.kind or "",
            about=wire.object_key(about.namespace, about.name or ""),
            type=event.type or "Normal",
            reason=event.reason or "",
            message=(event.message or "")[:MAX_MESSAGE],
            count=event.count or 1,
            first=event.first,
            last=event.last,
            component=source.component or "",
            host=source.host or "",
            revision=event.revision,
            facts=pick_facts(meta.annotations),
            about_uid=about.uid or "",
        )


class _ConditionWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    type: str = ""
    status: str = ""
    last_transition_time: str | None = None


class _EnvWire(msgspec.Struct, frozen=True, gc=False):
    name: str = ""


class _ContainerWire(msgspec.Struct, frozen=True):
    name: str = ""
    image: str | None = None
    args: tuple[str, ...] | None = None
    command: tuple[str, ...] | None = None
    env: tuple[_EnvWire, ...] | None = None


class _ContainerStatusWire(msgspec.Struct, frozen=True, rename="camel"):
    restart_count: int = 0


class _PodSpecWire(msgspec.Struct, frozen=True, rename="camel"):
    node_name: str | None = None
    containers: tuple[_ContainerWire, ...] | None = None

    @property
    def variables(self) -> list[str]:
        """Names of the environment variables of all containers."""
        return [variable.name for container in self.containers or () for variable in container.env or ()]

    @property
    def arguments(self) -> tuple[str, ...]:
        """The command lines of all containers."""
        words: list[str] = []
        for container in self.containers or ():
            words += container.command or ()
            words += container.args or ()
        return tuple(words)

    def find_image(self, name: str) -> str:
        """Return the image of a container; "" if there is no such container."""
        return next((each.image or "" for each in self.containers or () if each.name == name), "")


class _PodStatusWire(msgspec.Struct, frozen=True, rename="camel"):
    pod_ip: str | None = msgspec.field(default=None, name="podIP")
    phase: str | None = None
    conditions: tuple[_ConditionWire, ...] | None = None
    container_statuses: tuple[_ContainerStatusWire, ...] | None = None

    @property
    def readiness(self) -> _ConditionWire:
        """The condition `Ready`; an empty one if the kubelet has not set it yet."""
        return next((each for each in self.conditions or () if each.type == "Ready"), _ConditionWire())

    @property
    def restarts(self) -> int:
        return sum(container.restart_count for container in self.container_statuses or ())


class _PodWire(msgspec.Struct, frozen=True):
    metadata: MetaWire
    spec: _PodSpecWire | None = None
    status: _PodStatusWire | None = None


_POD: Final = msgspec.json.Decoder(_PodWire)


@dataclass(frozen=True, slots=True, kw_only=True)
class ProgramPod:
    """A pod of the controller or a speaker."""

    name: str
    component: str
    """`speaker` or `controller`; "" for a pod of another program."""
    node: str
    ip: str
    phase: str
    ready: bool
    restarts: int
    arguments: tuple[str, ...]
    """The command lines of all containers."""
    containers: tuple[str, ...] = ()
    """Names of the containers."""
    image: str = ""
    """Image of the container that is named after the component."""
    workload: str = ""
    """The DaemonSet or Deployment that has created it, as kubectl names it, such as `daemonset/speaker`."""
    terminating: bool = False
    changed: str = ""
    """Time at which the pod became ready or unready, or of its creation (RFC 3339)."""

    @property
    def metrics_port(self) -> int:
        """The port on which the pod serves its documents."""
        given = self.flag_value("port")
        return int(given) if given.isdecimal() and 0 < int(given) < 65536 else DEFAULT_METRICS_PORT

    def flag_value(self, name: str) -> str:
        """Return the value of a flag, named without dashes; "" if it is not set."""
        return read_flag_value(self.arguments, name)

    @classmethod
    def decode(cls, data: bytes) -> ProgramPod:
        """Decode a JSON object.  Raises DecodeError."""
        pod = wire.decode(_POD, data)
        meta = wire.require_name(pod.metadata, namespaced=True)
        spec = pod.spec or _PodSpecWire()
        status = pod.status or _PodStatusWire()
        component = find_component(meta.labels or {}, spec.variables)
        return cls(
            name=meta.name,
            component=component,
            node=spec.node_name or "",
            ip=status.pod_ip or "",
            phase=status.phase or "",
            ready=status.readiness.status == "True",
            restarts=status.restarts,
            arguments=spec.arguments,
            containers=tuple(container.name for container in spec.containers or ()),
            image=spec.find_image(component),
            workload=_find_workload(meta),
            terminating=meta.deletion_timestamp is not None,
            changed=status.readiness.last_transition_time or meta.creation_timestamp or "",
        )


def _find_workload(meta: MetaWire) -> str:
    for owner in meta.owner_references or ():
        if owner.kind == "DaemonSet":
            return f"daemonset/{owner.name}"
        if owner.kind == "ReplicaSet":  # it has the name of its Deployment, and a hash
            return f"deployment/{owner.name.rpartition('-')[0]}"
    return ""


def find_component(labels: Mapping[str, str], variables: Iterable[str]) -> str:
    """Return a pod's component, such as `speaker`, from its labels and the names of its environment
    variables.

    Return "" for a pod that is neither Crier's nor MetalLB's.
    """
    if labels.get("app") == "metallb":
        return labels.get("component", "")
    # the chart's labels depend on the release name, and other charts also have controllers
    is_load_balancer = any(name.startswith(VARIABLE_PREFIX) for name in variables)
    return labels.get("app.kubernetes.io/component", "") if is_load_balancer else ""


def read_flag_value(arguments: Sequence[str], name: str) -> str:
    """Return the value of `--name value` or `--name=value`; "true" if it has none; "" if it is absent."""
    for index, text in enumerate(arguments):
        given, separator, value = text.lstrip("-").partition("=")
        if not text.startswith("-") or given != name:
            continue
        if separator:
            return value
        # The end of the list counts like another flag: the flag has no value.
        following = arguments[index + 1] if index + 1 < len(arguments) else "-"
        return "true" if following.startswith("-") else following
    return ""
