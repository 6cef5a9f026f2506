"""Tests the webhook with a real API server and the manifests of components/webhooks.

The API server cannot reach the Service's cluster address in this test.  So the test makes the Service an
ExternalName for localhost.  `until(look, accept)` repeats `look` until its result is accepted, or is true.
"""

from __future__ import annotations

import base64
import datetime
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest
import trio
from trio.to_thread import run_sync

from allocator.features.webhook import app
from allocator.features.webhook.certificates import AUTHORITY_LIFETIME, LIFETIME, renew
from crier.kube.client import Api
from crier.kube.kubeconfig import from_kubeconfig
from crier.kube.transport import Transport
from crier.ops.http.tls import Tls
from lab.kube import Kube, KubePrograms, start_kube
from lab.kube.install import SYSTEM, install
from lab.rest import RestError
from tests.tools.places import free_port
from tests.tools.waiting import until

POOLS = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/ipaddresspools"
PROFILES = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/bfdprofiles"
PEERS = f"/apis/metallb.io/v1beta2/namespaces/{SYSTEM}/bgppeers"
OLD_PEERS = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}/bgppeers"
CONFIGURATION = (
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/metallb-webhook-configuration"
)
SECRET = f"/api/v1/namespaces/{SYSTEM}/secrets/metallb-webhook-cert"
NAMES = (f"metallb-webhook-service.{SYSTEM}.svc",)


@pytest.fixture(scope="module")
def kube(kube_programs: KubePrograms) -> Iterator[Kube]:
    with start_kube(kube_programs) as kube:
        yield kube


@pytest.fixture(scope="module")
def port(kube: Kube) -> int:
    """Return the port to which the API server sends the reviews."""
    install(kube, components=["webhooks"])
    port = free_port()
    configured = kube.rest.get(CONFIGURATION) or {}
    patch = [
        {"op": "add", "path": f"/webhooks/{index}/clientConfig/service/port", "value": port}
        for index in range(len(configured["webhooks"]))
    ]
    name = "validatingwebhookconfiguration/metallb-webhook-configuration"
    kube.kubectl("patch", name, "--type=json", f"--patch={json.dumps(patch)}")
    patch = [{"op": "add", "path": "/spec/conversion/webhook/clientConfig/service/port", "value": port}]
    kube.kubectl("patch", "crd/bgppeers.metallb.io", "--type=json", f"--patch={json.dumps(patch)}")
    spec = {"type": "ExternalName", "externalName": "localhost", "selector": None, "clusterIP": ""}
    services = f"/api/v1/namespaces/{SYSTEM}/services"
    kube.rest.delete(f"{services}/metallb-webhook-service")
    kube.rest.create(services, {"metadata": {"name": "metallb-webhook-service"}, "spec": spec})
    return port


@asynccontextmanager
async def running(kube: Kube, port: int) -> AsyncIterator[None]:
    """Run the webhook with the controller's service account, and wait until the API server trusts it."""
    kubeconfig = await trio.to_thread.run_sync(kube.kubeconfig_of, SYSTEM, "controller")
    api = Api(Transport(from_kubeconfig(kubeconfig)))
    async with trio.open_nursery() as nursery:
        # With `directory=""`, the webhook creates its own certificate, and keeps it in the Secret.
        nursery.start_soon(
            partial(
                app.serve_webhook, api, Tls(), namespace=SYSTEM, port=port,
                secret="metallb-webhook-cert", service="metallb-webhook-service", directory="",
            )
        )  # fmt: skip
        # Wait until the webhook works, which the refusal of a reversed range shows.
        await refused(kube, POOLS, pool("probe", "2001:db8:1::-2001:db8::"), "is after the end IP")
        yield
        nursery.cancel_scope.cancel()
    api.close()


def attempt(kube: Kube, path: str, body: Any) -> str:
    """Create an object.  Return the API server's refusal, or ""."""
    try:
        kube.rest.create(path, body)
    except RestError as problem:
        return str(problem)
    return ""


async def refused(kube: Kube, path: str, body: Any, why: str) -> None:
    """Check that the webhook refused the object with this text."""
    # Retry while the API server cannot reach the webhook.
    found = await until(
        partial(run_sync, attempt, kube, path, body), lambda text: "failed calling" not in text
    )
    assert "denied the request" in found
    assert why in found


async def admitted(kube: Kube, path: str, body: Any) -> None:
    found = await until(
        partial(run_sync, attempt, kube, path, body), lambda text: "failed calling" not in text
    )
    assert found == ""


def pool(name: str, *addresses: str) -> dict[str, Any]:
    head = {"apiVersion": "metallb.io/v1beta1", "kind": "IPAddressPool", "metadata": {"name": name}}
    return {**head, "spec": {"addresses": addresses}}


def peer(name: str, version: str = "v1beta2", **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": f"metallb.io/{version}",
        "kind": "BGPPeer",
        "metadata": {"name": name},
        "spec": {"myASN": 64512, "peerASN": 64513, "peerAddress": "192.0.2.1", **spec},
    }


async def test_admission_and_conversion(kube: Kube, port: int) -> None:
    async with running(kube, port):
        await admitted(kube, POOLS, pool("one", "192.0.2.0/28"))
        await refused(
            kube, POOLS, pool("two", "192.0.2.8/32"),
            'CIDR "192.0.2.8/32" in pool "two" overlaps with already defined CIDR "192.0.2.0/28" in pool',
        )  # fmt: skip
        elsewhere = "/apis/metallb.io/v1beta1/namespaces/default/ipaddresspools"
        await refused(
            kube, elsewhere, pool("two", "198.51.100.0/24"), f"must be created in {SYSTEM} namespace"
        )

        head = {"apiVersion": "metallb.io/v1beta1", "kind": "BFDProfile", "metadata": {"name": "fast"}}
        await admitted(kube, PROFILES, {**head, "spec": {}})
        await admitted(kube, PEERS, peer("router", bfdProfile="fast", vrf="red", holdTime="30s"))
        with pytest.raises(RestError, match="failed to delete BFDProfile fast, used by BGPPeer router"):
            await trio.to_thread.run_sync(kube.rest.request, "DELETE", f"{PROFILES}/fast")
        # the pattern in the CRD accepts this address
        await refused(kube, PEERS, peer("bad", peerAddress="::1.2"), "invalid BGPPeer address")

        # A v1beta1 peer is validated and stored as v1beta2, and can be read in both versions.
        await refused(kube, OLD_PEERS, peer("bad", "v1beta1", peerAddress="::1.2"), "invalid BGPPeer address")
        await admitted(kube, OLD_PEERS, peer("old", "v1beta1", holdTime="90s"))
        found = await trio.to_thread.run_sync(kube.rest.get, f"{PEERS}/old")
        assert found is not None
        assert (found["apiVersion"], found["spec"]["holdTime"]) == ("metallb.io/v1beta2", "90s")
        assert "keepaliveTime" not in found["spec"]  # the conversion adds no value for an unset field
        found = await trio.to_thread.run_sync(kube.rest.get, f"{OLD_PEERS}/router")
        assert found is not None
        assert found["apiVersion"] == "metallb.io/v1beta1"
        assert found["spec"]["bfdProfile"] == "fast"
        assert "vrf" not in found["spec"]  # v1beta1 has no such field


async def test_a_rotated_certificate_keeps_working(
    kube: Kube, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(app, "CHECK_INTERVAL", 0.2)  # seconds between its checks of the Secret
    now = datetime.datetime.now(datetime.UTC)
    async with running(kube, port):
        for lifetime in (LIFETIME, AUTHORITY_LIFETIME):
            # Store a certificate, and then an authority, that expires tomorrow.  The webhook must replace it.
            ending, _ = renew({}, NAMES, now - lifetime + datetime.timedelta(days=1))  # backdated Secret data
            data = {name: base64.b64encode(value).decode() for name, value in ending.items()}
            await trio.to_thread.run_sync(kube.rest.merge, SECRET, {"data": data})

            def renewed(data: dict[str, str] = data) -> bool:
                secret, configured = kube.rest.get(SECRET) or {}, kube.rest.get(CONFIGURATION) or {}
                bundles = {entry["clientConfig"]["caBundle"] for entry in configured["webhooks"]}
                return secret["data"]["tls.crt"] != data["tls.crt"] and bundles == {secret["data"]["ca.crt"]}

            await until(partial(run_sync, renewed))
            await refused(kube, POOLS, pool("probe", "2001:db8:1::-2001:db8::"), "is after the end IP")
