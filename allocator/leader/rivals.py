"""Decides whether this controller must pause for a rival.  Does no I/O.

A *rival* is another controller in this namespace that serves the same `loadBalancerClass`, and that the Lease
does not keep from writing at the same time: MetalLB's, or any controller if one of the two runs without
`--leader-elect`.  A rolling update runs both for a moment, in a migration and on the way back.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final

import msgspec

from allocator.settings import Settings
from crier.kube.model.wire import MetaWire, ObjectDecoder

EXIT_GRACE_PERIOD: Final = 5.0
"""Seconds for which a process may outlive its pod.  MetalLB's pod has no grace period, so the API server
deletes it at once, and the kubelet kills the process up to 2 s after it has noticed."""
TERMINATION_TIMEOUT: Final = 60.0
"""Seconds after which a terminating pod no longer counts: twice the default grace period.  A pod on a dead
node stays terminating until the node returns."""


class _VariableWire(msgspec.Struct, frozen=True):
    name: str = ""


class _ContainerWire(msgspec.Struct, frozen=True):
    command: tuple[str, ...] | None = None
    args: tuple[str, ...] | None = None
    env: tuple[_VariableWire, ...] | None = None

    @property
    def command_line(self) -> tuple[str, ...]:
        return (self.command or ()) + (self.args or ())


class _SpecWire(msgspec.Struct, frozen=True):
    containers: tuple[_ContainerWire, ...] | None = None


class _StatusWire(msgspec.Struct, frozen=True):
    phase: str | None = None


_DECODER: Final = ObjectDecoder(MetaWire, _SpecWire, _StatusWire)


@dataclass(frozen=True, slots=True, kw_only=True)
class ControllerPod:
    """A pod whose labels say that it is a controller, perhaps of another application."""

    name: str
    allocates: bool
    """True if it runs a controller of MetalLB or Crier that allocates addresses, or is about to."""
    lb_class: str
    uses_lease: bool
    """True if it runs with `--leader-elect`."""
    terminating: bool

    @classmethod
    def decode(cls, data: bytes) -> ControllerPod:
        """Decode the JSON of a Pod.  Raises DecodeError if it is invalid."""
        meta, spec, status = _DECODER.decode(data)
        containers = spec.containers or ()
        flags = _read_flags([word for container in containers for word in container.command_line])
        is_load_balancer = _is_metallb_or_crier(meta.labels or {}, containers)
        has_ended = status.phase in ("Succeeded", "Failed")
        return cls(
            name=meta.name,
            allocates=is_load_balancer and not has_ended and flags.get("webhook-mode") != "onlywebhook",
            lb_class=flags.get("lb-class", ""),
            uses_lease=flags.get("leader-elect", "false").lower() not in ("false", "f", "0"),
            terminating=meta.deletion_timestamp is not None,
        )


def _is_metallb_or_crier(labels: Mapping[str, str], containers: Iterable[_ContainerWire]) -> bool:
    """Return whether a pod has MetalLB's label or one of its variables.  Crier uses the same ones."""
    has_label = "metallb" in (labels.get("app"), labels.get("app.kubernetes.io/name"))
    variables = (variable.name for container in containers for variable in container.env or ())
    return has_label or any(name.startswith("METALLB_") for name in variables)


def _read_flags(command: Sequence[str]) -> dict[str, str]:
    """Return the value of each flag by its name; "" if it has none.

    The parser of our settings would refuse the flags of other versions.
    """
    words = [word for part in command for word in part.split()]  # a part may be a shell script
    flags = {}
    for word, following in zip_longest(words, words[1:], fillvalue=""):
        if match := re.fullmatch(r"--?([^=]+)(?:=(.*))?", word):
            # Without `=`, the value is the next word, unless that is a flag.
            name, value = match.groups("" if following.startswith("-") else following)
            flags[name] = value
    return flags


class Rivals:
    """Tracks which rivals may be running."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._runs_until: dict[str, float] = {}
        """The latest time at which the process of each rival ends, by the name of its pod."""

    def update(self, pods: Iterable[ControllerPod], now: float) -> None:
        """Replace the controller pods of the namespace."""
        before = self._runs_until
        # Assume first that each known pod is gone, and give its process the grace period.  The loop then
        # overrides that for the pods that still exist.
        self._runs_until = {
            name: min(end, now + EXIT_GRACE_PERIOD) for name, end in before.items() if end > now
        }
        for pod in filter(self._is_rival, pods):
            timeout = min(before.get(pod.name, math.inf), now + TERMINATION_TIMEOUT)
            self._runs_until[pod.name] = timeout if pod.terminating else math.inf

    def running(self, now: float) -> list[str]:
        """Return the names of the pods for which this controller must pause."""
        return sorted(name for name, end in self._runs_until.items() if end > now)

    def next_deadline(self, now: float) -> float:
        """Return the time at which `running` changes, unless a pod changes before."""
        return min((end for end in self._runs_until.values() if end > now), default=math.inf)

    def _is_rival(self, pod: ControllerPod) -> bool:
        own = self._settings
        share_lease = pod.uses_lease and own.leader_elect
        return pod.allocates and pod.name != own.pod_name and pod.lb_class == own.lb_class and not share_lease
