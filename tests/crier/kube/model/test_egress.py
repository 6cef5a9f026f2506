"""Tests how the annotations for egress, the SNAT of a Service's pods to its address, are read.

`read_egress` returns None without egress, or an `EgressRequest(pod_selector, destinations, exceptions)`.
Each test runs with the Service decoders of all three programs, which keep different fields.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crier.kube.model.egress import EgressMistake, EgressRequest, read_egress
from crier.kube.model.service import Service

MAIL = {"app": "mail"}
pytestmark = pytest.mark.parametrize(
    "decode",
    [
        Service.decode,
        partial(Service.decode_for_controller, labels=frozenset()),  # keeps none of the Service's labels
        partial(Service.decode_for_speaker, labels=frozenset()),
    ],
    ids=["command", "controller", "speaker"],
)
Decode = Callable[[bytes], Service]


def service(switch: str | None, to: str | None = None, except_for: str | None = None, **spec: Any) -> bytes:
    given = {"crier.dev/egress": switch, "crier.dev/egress-to": to, "crier.dev/egress-except": except_for}
    annotations = {key: value for key, value in given.items() if value is not None}
    metadata = {"name": "mail", "namespace": "default", "annotations": annotations}
    spec = {"type": "LoadBalancer", "selector": MAIL, **spec}
    return json.dumps({"metadata": metadata, "spec": spec}).encode()


def test_all_programs_read_the_same_request(decode: Decode) -> None:
    assert read_egress(decode(service(None))) is None
    assert read_egress(decode(service("false", "no network"))) is None
    assert read_egress(decode(service(" True\n"))) == EgressRequest(MAIL)
    request = read_egress(decode(service("true", "192.0.2.7/24,\n2001:db8::1 192.0.2.0/24,")))
    assert request == EgressRequest(MAIL, (ip_network("192.0.2.0/24"), ip_network("2001:db8::1/128")))
    request = read_egress(decode(service("true", except_for="10.50.0.11/24")))
    assert request == EgressRequest(MAIL, exceptions=(ip_network("10.50.0.0/24"),))
    assert read_egress(decode(service("true", except_for=""))) == EgressRequest(MAIL)


@pytest.mark.parametrize(
    ("document", "words"),
    [
        (service("yes"), "annotation crier.dev/egress: 'yes' is no switch; write \"true\""),
        (service(""), "'' is no switch"),
        (service("\x1b[2J"), r"'\x1b[2J' is no switch"),
        (service(None, "192.0.2.0/24"), 'no effect alone; add crier.dev/egress: "true"'),
        (service("true", "mail.example.org"), "egress-to: 'mail.example.org' is no network; write a list"),
        (service("true", "fe80::1%eth0"), "is no network"),
        (service("true", "192.0.2.1-192.0.2.9"), "is no network"),
        (
            service("true", except_for="storage"),
            "annotation crier.dev/egress-except: 'storage' is no network",
        ),
        (service(None, except_for="10.50.0.0/24"), "egress-except: it has no effect alone"),
        (service("true", " , "), "names no network"),
        (service("true", "192.0.2.1," * 52), "more than 512 characters"),
        (service("true", selector=None), "spec.selector: crier.dev/egress needs it"),
        (service("true", selector={f"k{n}": "v" for n in range(17)}), "at most 16 labels"),
    ],
    ids=lambda _: "",
)
def test_all_programs_find_the_same_mistake(decode: Decode, document: bytes, words: str) -> None:
    with pytest.raises(EgressMistake) as raised:
        read_egress(decode(document))
    assert words in str(raised.value)


@given(st.text(max_size=600) | st.text("0123456789abcdef.:/%, ", max_size=40))
def test_any_destinations_are_read_or_raise_a_mistake(decode: Decode, text: str) -> None:
    found = decode(service("true", text))
    with suppress(EgressMistake):
        read_egress(found)
