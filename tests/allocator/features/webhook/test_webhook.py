"""Tests the admission webhook, the conversion of BGPPeers, their certificates and their HTTPS server.

A reference to a missing object ("later") is allowed, because objects come in any order.  `OLD` and `NEW` are
the versions v1beta1 and v1beta2 of BGPPeer.  `renew(secret_data, dns_names, now)` returns the Secret's new
data and whether it has changed.  It renews a certificate `LOOKAHEAD` before its end.  The data has the CA's
certificate (`CA`, the newest first) and key, and the server's (`CERTIFICATE`, `KEY`).
"""

from __future__ import annotations

import contextlib
import datetime
import json
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from hypothesis import given, settings
from hypothesis import strategies as st

from allocator.config.validation import DECODERS
from allocator.features.webhook import app
from allocator.features.webhook.admission import DISABLE_MP, RULES, review
from allocator.features.webhook.app import Webhook
from allocator.features.webhook.certificates import AUTHORITY_LIFETIME, LIFETIME, LOOKAHEAD, renew
from allocator.features.webhook.certificates_io import CA, CA_KEY, CERTIFICATE, KEY, Renewal, Task
from allocator.features.webhook.conversion import NEW, OLD, ConversionError, convert
from allocator.features.webhook.reviews import (
    MAX_BODY,
    AdmissionRequest,
    AdmissionResponse,
    InvalidReview,
    decode_admission,
)
from crier.kube.client import Api
from crier.kube.resources import IP_ADDRESS_POOLS, NAMESPACES
from crier.ops.http.tls import load_pem
from tests.allocator.clusters import SYSTEM
from tests.tools.virtual.api import open_embedded
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import PATIENCE

pytestmark = on_steady_clock

V1 = "metallb.io/v1beta1"
PEER = {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1"}
KINDS = {
    "ipaddresspool": ("IPAddressPool", V1),
    "l2advertisement": ("L2Advertisement", V1),
    "bgpadvertisement": ("BGPAdvertisement", V1),
    "bgppeer": ("BGPPeer", "metallb.io/v1beta2"),
    "bfdprofile": ("BFDProfile", V1),
    "community": ("Community", V1),
}


def manifest(kind: str, name: str, spec: object) -> dict[str, Any]:
    label, version = KINDS[kind]
    return {
        "apiVersion": version,
        "kind": label,
        "metadata": {"name": name, "namespace": SYSTEM},
        "spec": spec,
    }


def path_of(kind: str) -> str:
    return f"/validate-metallb-io-{'v1beta2' if kind == 'bgppeer' else 'v1beta1'}-{kind}"


def admit(
    kind: str,
    name: str,
    spec: object,
    *existing: tuple[str, str, object],
    operation: str = "CREATE",
    namespace: str = SYSTEM,
) -> AdmissionResponse:
    """Return the webhook's response for an object.  `existing`: kind, name and spec of other objects."""
    rule = RULES[path_of(kind)]
    by_resource: dict[Any, list[Any]] = {resource: [] for resource in DECODERS}
    for other, other_name, other_spec in existing:
        (resource,) = [resource_kind for resource_kind in DECODERS if resource_kind.kind == KINDS[other][0]]
        by_resource[resource].append(
            DECODERS[resource](msgspec.json.encode(manifest(other, other_name, other_spec)))
        )
    body = msgspec.Raw(msgspec.json.encode(None if spec is None else manifest(kind, name, spec)))
    return review(rule, AdmissionRequest("u", operation, namespace, name, body), by_resource, SYSTEM)


GOOD_POOL = ("ipaddresspool", "good", {"addresses": ["192.0.2.0/28"]})


@pytest.mark.parametrize(
    ("kind", "spec", "existing", "why"),
    [
        ("ipaddresspool", {"addresses": ["198.51.100.0/24"]}, [GOOD_POOL], ""),
        (
            "ipaddresspool",
            {"addresses": ["192.0.2.8-192.0.2.9"]},
            [GOOD_POOL],
            'CIDR "192.0.2.8/31" in pool "x" overlaps with already defined CIDR "192.0.2.0/28" in pool',
        ),
        (
            "ipaddresspool",
            {"addresses": "192.0.2.0/28"},
            [],
            'IPAddressPool x: spec.addresses: "192.0.2.0/28": expected `array',
        ),
        ("l2advertisement", {"ipAddressPools": ["later"]}, [], ""),
        ("l2advertisement", {"ipAddressPools": ["a", "a"]}, [], "duplicate definition of ipAddressPools 'a'"),
        ("bgpadvertisement", {"communities": ["later"], "peers": ["later"]}, [GOOD_POOL], ""),
        (
            "bgpadvertisement",
            {"aggregationLength": 26},
            [GOOD_POOL],
            "invalid aggregation length 26: prefix 28 in this pool is more specific",
        ),
        (
            "community",
            {"communities": [{"name": "a", "value": "1:1"}]},
            [("community", "w", {"communities": [{"name": "a", "value": "1:2"}]})],
            "duplicate definition of community 'a'",
        ),
        ("bgppeer", {**PEER, "bfdProfile": "later", "passwordSecret": {"name": "later"}}, [], ""),
        (
            "bgppeer",
            {**PEER, "password": "x", "passwordSecret": {"name": "s"}},
            [],
            "can not have both password",
        ),
        ("bfdprofile", {"receiveInterval": 5}, [], "spec.receiveInterval: 5 is not in 10..60000"),
    ],
)
@pytest.mark.parametrize("operation", ["CREATE", "UPDATE"])
def test_an_object_is_refused_with_its_reason_or_allowed(
    kind: str, spec: object, existing: list[tuple[str, str, object]], why: str, operation: str
) -> None:
    verdict = admit(kind, "x", spec, *existing, operation=operation)
    assert verdict.allowed == (not why)
    assert why in verdict.message


@pytest.mark.parametrize("kind", KINDS)
def test_objects_in_another_namespace_are_refused(kind: str) -> None:
    verdict = admit(kind, "x", PEER if kind == "bgppeer" else {}, namespace="default")
    assert verdict.message == f"resource must be created in {SYSTEM} namespace"


def test_pools_with_addresses_from_the_lan() -> None:
    # 0.0.0.0/32 means DHCP, and must be the only IPv4 entry.  The other entry has suffixes for the LAN's IPv6
    # prefix, which two pools may not share.
    home = {"addresses": ["0.0.0.0/32", "::200-::250"]}
    assert admit("ipaddresspool", "home", home).allowed
    assert not admit(
        "ipaddresspool", "other", {"addresses": ["::240-::260"]}, ("ipaddresspool", "home", home)
    ).allowed
    assert not admit("ipaddresspool", "mixed", {"addresses": ["0.0.0.0/32", "192.0.2.0/28"]}).allowed


def test_a_bfd_profile_in_use_cannot_be_deleted() -> None:
    peer = ("bgppeer", "r", {**PEER, "bfdProfile": "fast"})
    verdict = admit("bfdprofile", "fast", None, peer, operation="DELETE")
    assert verdict.message == "failed to delete BFDProfile fast, used by BGPPeer r"
    assert admit("bfdprofile", "slow", None, peer, operation="DELETE").allowed


def test_an_old_fault_does_not_prevent_a_valid_change() -> None:
    """MetalLB refuses every change while any object has a fault."""
    bad = ("ipaddresspool", "bad", {"addresses": ["192.0.2.8/29", "nonsense"]})
    assert admit("ipaddresspool", "x", {"addresses": ["203.0.113.0/24"]}, GOOD_POOL, bad).allowed
    # The pool still overlaps `good`, but only a new error is refused.
    mended = {"addresses": ["192.0.2.8/29"]}
    assert admit("ipaddresspool", "bad", mended, GOOD_POOL, bad, operation="UPDATE").allowed
    worse = {"addresses": ["192.0.2.8/29", "nonsense", "more"]}
    verdict = admit("ipaddresspool", "bad", worse, GOOD_POOL, bad, operation="UPDATE")
    assert (
        verdict.message == "bad: spec.addresses[2]: invalid CIDR 'more': must be ADDRESS/BITS or FIRST-LAST"
    )


def test_disable_mp_is_a_warning() -> None:
    # Allowed, without a message, and with the warning that the field has no effect.
    assert admit("bgppeer", "x", {**PEER, "disableMP": True}) == AdmissionResponse(True, "", (DISABLE_MP,))
    assert admit("bgppeer", "x", {**PEER, "disableMP": False}).warnings == ()


# ------------------------------------------------------------------------------------ conversion


def peer(version: str, **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": version,
        "kind": "BGPPeer",
        "metadata": {"name": "r", "uid": "u", "labels": {"a": "b"}},
        "spec": {**PEER, **spec},
    }


def test_a_peer_is_converted_between_both_versions() -> None:
    old = peer(OLD, holdTime="30s", ebgpMultiHop=True, nodeSelectors=[{"matchLabels": {"a": "b"}}])
    new = convert(old, NEW)
    assert new == {**old, "apiVersion": NEW}
    assert convert(new, OLD) == old
    assert "keepaliveTime" not in new["spec"]
    rich = peer(NEW, passwordSecret={"name": "s"}, vrf="red", dualStackAddressFamily=True, connectTime="5s")
    assert convert(rich, OLD) == peer(OLD)  # v1beta1 lacks these fields
    by_interface = {**peer(NEW), "spec": {"myASN": 1, "dynamicASN": "external", "interface": "eth0"}}
    # v1beta1 requires an AS number and an address, so both get empty values.
    assert convert(by_interface, OLD)["spec"] == {"myASN": 1, "peerASN": 0, "peerAddress": ""}
    assert "peerPort" not in convert(peer(OLD, peerPort=0), NEW)["spec"]
    assert convert({**old, "spec": None}, NEW)["spec"] is None


@pytest.mark.parametrize(
    ("found", "desired"),
    [
        ({**peer(OLD), "kind": "Pod"}, NEW),
        (peer("metallb.io/v1"), NEW),
        (peer(OLD), "metallb.io/v1"),
        ({**peer(OLD), "spec": []}, NEW),
        ({}, NEW),
    ],
)
def test_a_wrong_kind_version_or_structure_is_not_converted(found: dict[str, Any], desired: str) -> None:
    with pytest.raises(ConversionError):
        convert(found, desired)


OLD_SPECS = st.fixed_dictionaries(
    {"myASN": st.integers(0, 2**32 - 1), "peerASN": st.integers(0, 2**32 - 1), "peerAddress": st.text()},
    optional={
        "peerPort": st.integers(1, 16384),
        "holdTime": st.text(),
        "keepaliveTime": st.text(),
        "routerID": st.text(),
        "password": st.text(),
        "ebgpMultiHop": st.booleans(),
    },
)


@settings(max_examples=50)
@given(OLD_SPECS)
def test_a_round_trip_loses_nothing(spec: dict[str, Any]) -> None:
    old = {**peer(OLD), "spec": spec}
    assert convert(convert(old, NEW), OLD) == old


# ------------------------------------------------------------------------- whatever is sent there


@contextlib.asynccontextmanager
async def webhook() -> AsyncIterator[Webhook]:
    async with open_embedded() as lab:
        api = lab.connect()
        yield Webhook(api, SYSTEM)
        api.close()


def admission(kind: str, name: str, spec: object, **more: Any) -> dict[str, Any]:
    request = {
        "uid": "1",
        "operation": "CREATE",
        "namespace": SYSTEM,
        "name": name,
        "object": manifest(kind, name, spec),
        **more,
    }
    return {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request}


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(["spec", "metadata", "name", "addresses", "x"]), inner, max_size=3)
    ),
    max_leaves=8,
)
BODIES = st.one_of(
    st.binary(max_size=200),
    JSON.map(msgspec.json.encode),
    st.builds(
        lambda kind, spec, operation: msgspec.json.encode(admission(kind, "x", spec, operation=operation)),
        st.sampled_from(sorted(KINDS)),
        JSON,
        st.sampled_from(["CREATE", "UPDATE", "DELETE", "CONNECT", ""]),
    ),
    st.builds(
        lambda found: msgspec.json.encode(
            {**admission("bgppeer", "x", {}), "request": {"uid": "1", "operation": "CREATE", "object": found}}
        ),
        JSON,
    ),
    st.builds(
        lambda objects, desired: msgspec.json.encode(
            {
                "apiVersion": "apiextensions.k8s.io/v1",
                "kind": "ConversionReview",
                "request": {"uid": "1", "desiredAPIVersion": desired, "objects": objects},
            }
        ),
        st.lists(JSON, max_size=3),
        st.sampled_from([OLD, NEW, "x"]),
    ),
)


class NoObjects(Webhook):
    """A webhook for a cluster without objects.  It needs no API."""

    def __init__(self) -> None:
        super().__init__(None, SYSTEM)  # type: ignore[arg-type]

    async def _list(self, resource: object) -> list[Any]:
        return []


@settings(max_examples=300)
@given(st.sampled_from([*RULES, "/convert", "/", ""]), BODIES)
def test_any_body_is_answered_or_refused(path: str, body: bytes) -> None:
    async def send() -> bytes | None:
        return await NoObjects().handle_review(path, body)

    try:
        answer = trio.run(send)
    except InvalidReview:
        return
    assert answer is None or json.loads(answer)["response"]["uid"] is not None  # None: an unknown path


@pytest.mark.parametrize("body", [b"[" * 100_000, b'{"a":' * 100_000, b" " * (MAX_BODY + 1), b"\xff\xfe{}"])
def test_a_body_that_is_too_deep_too_long_or_not_utf_8_is_refused(body: bytes) -> None:
    with pytest.raises(InvalidReview):
        decode_admission(body)


async def test_existing_objects_are_read_for_each_request() -> None:
    async with webhook() as hook:
        api = hook._api
        await api.create(NAMESPACES, {"metadata": {"name": SYSTEM}})
        body = msgspec.json.encode(admission("ipaddresspool", "b", {"addresses": ["192.0.2.0/24"]}))
        answer = json.loads(await hook.handle_review(path_of("ipaddresspool"), body) or b"")
        assert answer["response"] == {"uid": "1", "allowed": True}
        await api.create(
            IP_ADDRESS_POOLS,
            manifest("ipaddresspool", "a", {"addresses": ["192.0.2.0/28"]}),
            namespace=SYSTEM,
        )
        answer = json.loads(await hook.handle_review(path_of("ipaddresspool"), body) or b"")
        assert not answer["response"]["allowed"]
        assert "overlaps with already defined CIDR" in answer["response"]["status"]["message"]


async def test_without_an_api_nothing_is_allowed() -> None:
    hook = Webhook(Api.at("http://127.0.0.1:1", timeout=1), SYSTEM)
    body = msgspec.json.encode(admission("ipaddresspool", "b", {"addresses": ["192.0.2.0/24"]}))
    answer = json.loads(await hook.handle_review(path_of("ipaddresspool"), body) or b"")
    assert not answer["response"]["allowed"]
    assert answer["response"]["status"]["code"] == 500


# ---------------------------------------------------------------------------------- certificates

NAMES = ("metallb-webhook-service.metallb-system.svc",)
NOW = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)


def first_certificate(pem: bytes) -> x509.Certificate:
    return x509.load_pem_x509_certificates(pem)[0]


def test_a_certificate_is_made_and_kept() -> None:
    data, changed = renew({}, NAMES, NOW)
    assert changed
    assert renew(data, NAMES, NOW) == (data, False)
    first_certificate(data[CERTIFICATE]).verify_directly_issued_by(first_certificate(data[CA]))
    assert first_certificate(data[CA]).subject.rfc4514_string() == "CN=cert,O=metallb"


def test_it_is_renewed_before_its_end_by_the_same_authority() -> None:
    data, _ = renew({}, NAMES, NOW)
    assert not renew(data, NAMES, NOW + LIFETIME - LOOKAHEAD - datetime.timedelta(days=1))[1]
    later, changed = renew(data, NAMES, NOW + LIFETIME - LOOKAHEAD)
    assert changed
    assert (later[CA], later[CA_KEY]) == (data[CA], data[CA_KEY])
    assert later[CERTIFICATE] != data[CERTIFICATE]


def test_a_renewed_ca_is_trusted_beside_the_old_one() -> None:
    data, _ = renew({}, NAMES, NOW)
    later, changed = renew(data, NAMES, NOW + AUTHORITY_LIFETIME - LOOKAHEAD)
    assert changed
    bundle = x509.load_pem_x509_certificates(later[CA])
    assert len(bundle) == 2, "the old authority stays trusted"
    assert bundle[1] == first_certificate(data[CA])
    first_certificate(later[CERTIFICATE]).verify_directly_issued_by(bundle[0])
    last, _ = renew(later, NAMES, NOW + 2 * AUTHORITY_LIFETIME)  # the old authority has expired
    assert first_certificate(data[CA]) not in x509.load_pem_x509_certificates(last[CA])


def test_another_name_needs_another_certificate() -> None:
    data, _ = renew({}, NAMES, NOW)
    later, changed = renew(data, ("other.svc",), NOW)
    assert changed
    assert later[CA] == data[CA]


@settings(max_examples=30)
@given(
    st.dictionaries(st.sampled_from([CA, CA_KEY, CERTIFICATE, KEY, "more"]), st.binary(max_size=40)),
    st.data(),
)
def test_an_invalid_secret_is_repaired(found: dict[str, bytes], draw: st.DataObject) -> None:
    data, _ = renew({}, NAMES, NOW)
    kept = draw.draw(st.sets(st.sampled_from(sorted(data))))
    mended, _ = renew({**found, **{name: data[name] for name in kept}}, NAMES, NOW)
    first_certificate(mended[CERTIFICATE]).verify_directly_issued_by(first_certificate(mended[CA]))
    key = serialization.load_pem_private_key(mended[KEY], None)
    assert key.public_key() == first_certificate(mended[CERTIFICATE]).public_key()


def test_the_certificate_program() -> None:
    """The controller runs `renew` in a child process, with JSON on its standard input and output."""
    command = [sys.executable, "-m", "allocator.features.webhook.certificates"]
    task = msgspec.json.encode(Task(NAMES, {}))
    done = subprocess.run(command, input=task, capture_output=True, timeout=120, check=True)
    outcome = msgspec.json.decode(done.stdout, type=Renewal)
    assert outcome.changed
    first_certificate(outcome.data[CERTIFICATE]).verify_directly_issued_by(
        first_certificate(outcome.data[CA])
    )


# ----------------------------------------------------------------------------------------- HTTPS


@contextlib.asynccontextmanager
async def serving() -> AsyncIterator[tuple[int, ssl.SSLContext]]:
    """Run the HTTPS server.  Yield its port, and a client's TLS context that trusts it."""
    data, _ = renew({}, ("localhost",), datetime.datetime.now(datetime.UTC))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_pem(context, data[KEY] + data[CERTIFICATE])
    trusting = ssl.create_default_context(cadata=data[CA].decode())
    async with trio.open_nursery() as nursery:
        server = app.server_for(NoObjects(), context)
        port = await nursery.start(server.serve, "127.0.0.1", 0)
        yield port, trusting
        nursery.cancel_scope.cancel()


async def send_request(port: int, context: ssl.SSLContext, request_bytes: bytes) -> bytes:
    """Return the response, once its body looks complete or the server has closed the connection."""
    stream = await trio.open_ssl_over_tcp_stream(
        "localhost", port, ssl_context=context, https_compatible=True
    )
    answer = b""
    async with stream:
        await stream.send_all(request_bytes)
        with trio.move_on_after(PATIENCE):
            while b"\r\n\r\n" not in answer or not answer.endswith((b"}", b"\n")):
                found = await stream.receive_some(65536)
                if not found:
                    break
                answer += bytes(found)
    return answer


def post(path: str, body: bytes) -> bytes:
    return b"POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (path.encode(), len(body), body)


REVIEW = msgspec.json.encode(admission("ipaddresspool", "x", {"addresses": []}))  # a refusal has status 200


@pytest.mark.parametrize(
    ("request_bytes", "status", "text"),
    [
        (post(f"{path_of('ipaddresspool')}?timeout=10s", REVIEW), b"200", b"pool has no prefixes defined"),
        (post("/convert", b"{}"), b"400", b"missing required field"),
        (post("/nowhere", b"{}"), b"404", b"not found"),
        (b"GET /convert HTTP/1.1\r\nHost: x\r\n\r\n", b"405", b"only POST"),
        (b"POST /convert HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n", b"400", b""),
        (b"\x00\x01\x02\r\n\r\n", b"400", b""),
    ],
)
async def test_each_request_gets_its_http_status(request_bytes: bytes, status: bytes, text: bytes) -> None:
    async with serving() as (port, context):
        answer = await send_request(port, context, request_bytes)
        assert answer.startswith(b"HTTP/1.1 " + status)
        assert text in answer


async def test_too_large_a_body_ends_only_its_own_connection() -> None:
    async with serving() as (port, context):
        stream = await trio.open_ssl_over_tcp_stream(
            "localhost", port, ssl_context=context, https_compatible=True
        )
        await stream.send_all(b"POST /convert HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
        chunk = b"100000\r\n" + b"x" * 0x100000 + b"\r\n"
        with pytest.raises(trio.BrokenResourceError), trio.fail_after(PATIENCE):  # noqa: PT012
            for _ in range(64):
                await stream.send_all(chunk)
        await trio.aclose_forcefully(stream)
        assert b"404" in await send_request(port, context, post("/nowhere", b""))


async def test_clients_without_tls_are_disconnected() -> None:
    async with serving() as (port, context):
        plain = await trio.open_tcp_stream("localhost", port)
        await plain.send_all(b"GET / HTTP/1.0\r\n\r\n")
        with trio.fail_after(PATIENCE), contextlib.suppress(trio.BrokenResourceError):
            while await plain.receive_some():
                pass
        await plain.aclose()
        assert b"404" in await send_request(port, context, post("/nowhere", b""))
