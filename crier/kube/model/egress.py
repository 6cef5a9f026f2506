"""Reads what a Service asks for with the annotations `crier.dev/egress` and `crier.dev/egress-to`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import ip_network
from typing import Final, NamedTuple

from crier.kube.model.addresses import Network
from crier.kube.model.annotations import EGRESS_ANNOTATION, EGRESS_TO_ANNOTATION, MAX_TEXT, OF_EGRESS
from crier.kube.model.service import Service

MAX_SELECTOR: Final = 16
"""Largest number of labels in the selector.  Speakers and controllers keep no longer one."""
NO_COMPONENT: Final = "no speaker runs with --egress"
ADD_COMPONENT: Final = "add the component egress, or set the chart's speaker.egress.enabled"
NO_EFFECT: Final = "its pods do not send from its address"
_SEPARATORS: Final = re.compile(r"[,\s]+")
_SHORTENED: Final = re.compile(r"\.\.\. \(\d+ characters, SHA-256 \w+\)$")
"""The end of a text that `annotations.shorten` has cut."""


class EgressMistake(ValueError):
    """The text names the field, the reason and the fix."""

    def __init__(self, field: str, reason: str, fix: str) -> None:
        """`field`: the name of an annotation, or a path that begins with `spec.`."""
        self.field, self.fix = field, fix
        self.cause = f"{'annotation ' if field in OF_EGRESS else ''}{field}: {reason}"
        super().__init__(f"{self.cause}; {fix}")


class EgressRequest(NamedTuple):
    """The pods with these labels send from the Service's addresses."""

    selector: Mapping[str, str]
    destinations: tuple[Network, ...] = ()
    """Only connections to these networks have the address.  Empty: all that leave the cluster."""


def read_egress(service: Service) -> EgressRequest | None:
    """Return None if the Service does not ask for egress.  Raises EgressMistake; then it gets none."""
    value = service.annotations.get(EGRESS_ANNOTATION)
    destinations = service.annotations.get(EGRESS_TO_ANNOTATION)
    if value is None:
        if destinations is None:
            return None
        raise EgressMistake(
            EGRESS_TO_ANNOTATION, "it has no effect alone", f'add {EGRESS_ANNOTATION}: "true"'
        )
    if not _read_switch(value):
        return None
    _check_spec(service)
    return EgressRequest(service.selector, () if destinations is None else _read_networks(destinations))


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
    if len(service.selector) > MAX_SELECTOR or "" in service.selector:
        reason = f"{EGRESS_ANNOTATION} reads at most {MAX_SELECTOR} labels"
        raise EgressMistake("spec.selector", reason, "remove some")


def _read_networks(text: str) -> tuple[Network, ...]:
    if len(text) > MAX_TEXT or _SHORTENED.search(text):
        reason = f"it has more than {MAX_TEXT} characters"
        raise EgressMistake(EGRESS_TO_ANNOTATION, reason, "name fewer, larger networks")
    networks: list[Network] = []
    for word in filter(None, _SEPARATORS.split(text)):
        try:
            networks.append(ip_network(word.replace("%", " "), strict=False))  # a zone is a mistake, too
        except ValueError:
            fix = "write a list such as 192.0.2.0/24, 2001:db8::1"
            raise EgressMistake(EGRESS_TO_ANNOTATION, f"{word[:64]!r} is no network", fix) from None
    if not networks:
        raise EgressMistake(EGRESS_TO_ANNOTATION, "it names no network", "add one, or remove the annotation")
    return tuple(dict.fromkeys(networks))
