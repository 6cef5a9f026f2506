"""Reads what a Service asks for with the annotations `crier.dev/egress` and `crier.dev/egress-to`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import ip_network
from typing import Final, NamedTuple

from crier.kube.model.addresses import Network
from crier.kube.model.annotations import EGRESS_ANNOTATION, EGRESS_TO_ANNOTATION, MAX_TEXT
from crier.kube.model.service import Service

MAX_SELECTOR: Final = 16
"""Largest number of labels in the selector.  Speakers and controllers keep no longer one."""
_SEPARATORS: Final = re.compile(r"[,\s]+")
_SHORTENED: Final = re.compile(r"\.\.\. \(\d+ characters, SHA-256 \w+\)$")
"""The end of a text that `annotations.shorten` has cut."""


class EgressMistake(ValueError):
    """The text names the field, the reason and the fix."""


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
            f'annotation {EGRESS_TO_ANNOTATION}: it has no effect alone; add {EGRESS_ANNOTATION}: "true"'
        )
    if not _read_switch(value):
        return None
    _check_spec(service)
    return EgressRequest(service.selector, () if destinations is None else _read_networks(destinations))


def _read_switch(value: str) -> bool:
    word = value.strip().lower()
    if word not in ("true", "false"):
        raise EgressMistake(
            f'annotation {EGRESS_ANNOTATION}: {value[:64]!r} is no switch; write "true" or "false"'
        )
    return word == "true"


def _check_spec(service: Service) -> None:
    if not service.is_load_balancer:
        raise EgressMistake(
            f"spec.type: a Service of the type {service.type} has no address to send from; write LoadBalancer"
        )
    if not service.selector:
        raise EgressMistake(f"spec.selector: {EGRESS_ANNOTATION} needs it to find the pods; add their labels")
    if len(service.selector) > MAX_SELECTOR or "" in service.selector:
        raise EgressMistake(
            f"spec.selector: {EGRESS_ANNOTATION} reads at most {MAX_SELECTOR} labels; remove some"
        )


def _read_networks(text: str) -> tuple[Network, ...]:
    field = f"annotation {EGRESS_TO_ANNOTATION}"
    if len(text) > MAX_TEXT or _SHORTENED.search(text):
        raise EgressMistake(f"{field}: it has more than {MAX_TEXT} characters; name fewer, larger networks")
    networks: list[Network] = []
    for word in filter(None, _SEPARATORS.split(text)):
        try:
            networks.append(ip_network(word.replace("%", " "), strict=False))  # a zone is a mistake, too
        except ValueError:
            raise EgressMistake(
                f"{field}: {word[:64]!r} is no network; write a list such as 192.0.2.0/24, 2001:db8::1"
            ) from None
    if not networks:
        raise EgressMistake(f"{field}: it names no network; add one, or remove the annotation")
    return tuple(dict.fromkeys(networks))
