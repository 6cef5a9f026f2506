"""Reads and validates the annotations `crier.dev/egress`, `egress-to` and `egress-except` of a Service.

With egress, the Service's pods connect out from the Service's address: the speaker SNATs their packets.  The
speakers, the controller and the command `crier` all read the request here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import ip_network
from typing import Final, NamedTuple

from crier.kube.model.addresses import Network
from crier.kube.model.annotations import (
    EGRESS_ANNOTATION,
    EGRESS_EXCEPT_ANNOTATION,
    EGRESS_TO_ANNOTATION,
    MAX_TEXT,
    OF_EGRESS,
    Name,
)
from crier.kube.model.service import Service

MAX_SELECTOR: Final = 16
"""Largest number of labels in the Service's selector.  Of a longer selector, Crier keeps only a summary."""
# Parts of messages that several programs print.  The *component* is Kustomize's.
NO_COMPONENT: Final = "no speaker runs with --egress"
ADD_COMPONENT: Final = "add the component egress, or set the chart's speaker.egress.enabled"
NO_EFFECT: Final = "its pods do not send from its address"
_SEPARATORS: Final = re.compile(r"[,\s]+")
_SHORTENED: Final = re.compile(r"\.\.\. \(\d+ characters, SHA-256 \w+\)$")
"""The end of a text that `annotations.shorten_with_hash` has cut."""


class EgressMistake(ValueError):
    """An invalid request for egress.  The text names the field, the reason and the fix."""

    def __init__(self, field: str, reason: str, fix: str) -> None:
        """Describe a mistake in `field`: the name of an annotation, or a path that begins with `spec.`."""
        self.field, self.fix = field, fix
        self.cause = f"{'annotation ' if field in OF_EGRESS else ''}{field}: {reason}"
        super().__init__(f"{self.cause}; {fix}")


class EgressRequest(NamedTuple):
    """A valid request: the pods that `selector` matches are SNATed to the Service's addresses."""

    selector: Mapping[str, str]
    destinations: tuple[Network, ...] = ()
    """Only connections to these networks are SNATed.  Empty: all that leave the cluster."""
    exceptions: tuple[Network, ...] = ()
    """Connections to these networks keep their normal source, even if `destinations` has them."""


def read_egress(service: Service) -> EgressRequest | None:
    """Return a Service's request for egress, or None.

    Raises EgressMistake; such a Service gets no egress.
    """
    value = service.annotations.get(EGRESS_ANNOTATION)
    if value is None:
        for name in (EGRESS_TO_ANNOTATION, EGRESS_EXCEPT_ANNOTATION):
            if name in service.annotations:
                raise EgressMistake(name, "it has no effect alone", f'add {EGRESS_ANNOTATION}: "true"')
        return None
    if not _read_switch(value):
        return None
    _check_spec(service)
    destinations = _read_networks(service, EGRESS_TO_ANNOTATION)
    if not destinations and EGRESS_TO_ANNOTATION in service.annotations:
        raise EgressMistake(EGRESS_TO_ANNOTATION, "it names no network", "add one, or remove the annotation")
    return EgressRequest(service.selector, destinations, _read_networks(service, EGRESS_EXCEPT_ANNOTATION))


def _read_switch(value: str) -> bool:
    word = value.strip().lower()
    if word not in ("true", "false"):
        raise EgressMistake(EGRESS_ANNOTATION, f"{value[:64]!r} is no switch", 'write "true" or "false"')
    return word == "true"


def _check_spec(service: Service) -> None:
    if not service.is_load_balancer:
        reason = f"{EGRESS_ANNOTATION} needs an address, and a Service of the type {service.type} gets none"
        raise EgressMistake("spec.type", reason, "write LoadBalancer")
    if not service.selector:
        reason = f"{EGRESS_ANNOTATION} needs it to find the pods"
        raise EgressMistake("spec.selector", reason, "add their labels")
    # The controller and the speakers decode a selector that is too long as one entry with the key "".
    if len(service.selector) > MAX_SELECTOR or "" in service.selector:
        reason = f"{EGRESS_ANNOTATION} reads at most {MAX_SELECTOR} labels"
        raise EgressMistake("spec.selector", reason, "remove some")


def _read_networks(service: Service, annotation: Name[str]) -> tuple[Network, ...]:
    text = service.annotations.get(annotation, "")
    if len(text) > MAX_TEXT or _SHORTENED.search(text):
        reason = f"it has more than {MAX_TEXT} characters"
        raise EgressMistake(annotation, reason, "name fewer, larger networks")
    networks: list[Network] = []
    for word in filter(None, _SEPARATORS.split(text)):
        try:
            networks.append(ip_network(word.replace("%", " "), strict=False))  # a zone is a mistake, too
        except ValueError:
            fix = "write a list such as 192.0.2.0/24, 2001:db8::1"
            raise EgressMistake(annotation, f"{word[:64]!r} is no network", fix) from None
    return tuple(dict.fromkeys(networks))
