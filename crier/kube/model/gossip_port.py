"""Reads a speaker's gossip port from its node's Lease, or from its Pod.

Speakers have different ports while a rolling update changes the port, so each publishes its own in the Lease.
MetalLB's speakers do not, but their Pod's flags and variables usually show the port.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

GOSSIP_PORT_ANNOTATION: Final = "crier.dev/gossip-port"
"""Annotation of the node Lease with a `PublishedPort`."""
DEFAULT_GOSSIP_PORT: Final = 7946
_PORT_FLAG: Final = re.compile(r"-ml-bindport[= ](\S+)")


class PublishedPort(Struct, frozen=True, gc=False):
    """A speaker's gossip port.  `str()` returns the annotation: `port=7950,pod=speaker-x7k2p,former=7946`."""

    port: int
    pod: str
    """The speaker's Pod.  The Lease outlives it, and after a downgrade no speaker corrects the port."""
    former: int = 0
    """The node's previous port, until gossip runs on the new one; otherwise 0."""

    def __str__(self) -> str:
        return f"port={self.port},pod={self.pod}" + (f",former={self.former}" if self.former else "")

    @classmethod
    def parse(cls, text: str) -> PublishedPort | None:
        """Parse the annotation; None if it has no valid port.  Ignore the keys of later versions."""
        values = {key: value for key, _, value in (word.partition("=") for word in text[:1024].split(","))}
        port = _parse_port(values.get("port", ""))
        return cls(port, values.get("pod", ""), _parse_port(values.get("former", ""))) if port else None


class _Variable(Struct, frozen=True, gc=False):
    name: str = ""
    value: str | None = None


class _VariableSource(Struct, frozen=True, gc=False):
    """A ConfigMap or Secret with further variables."""


class Container(Struct, frozen=True, gc=False, rename="camel"):
    """The fields of a Pod's container that can set the gossip port."""

    command: tuple[str, ...] | None = None
    args: tuple[str, ...] | None = None
    env: tuple[_Variable, ...] | None = None
    env_from: tuple[_VariableSource, ...] | None = None


def find_configured_port(containers: Iterable[Container]) -> int:
    """Return the gossip port of a speaker's Pod; 0 if the Pod does not show it, as with `valueFrom`."""
    for container in containers:
        variables = {each.name: each.value or "" for each in container.env or ()}
        if flags := _PORT_FLAG.findall(" ".join((container.command or ()) + (container.args or ()))):
            return _parse_port(flags[-1])
        if "METALLB_ML_BIND_PORT" in variables:
            return _parse_port(variables["METALLB_ML_BIND_PORT"])
        if "METALLB_ML_BIND_ADDR" in variables:  # so this is the speaker's container, and no sidecar
            return 0 if container.env_from else DEFAULT_GOSSIP_PORT
    return 0


def _parse_port(text: str) -> int:
    """Return a port number; 0 if the text is none."""
    return int(text) if re.fullmatch("[0-9]{1,5}", text) and int(text) <= 0xFFFF else 0
