"""Tests the roles in manifests/base.

Controller and control planes run on a real API server, each with its service account.  A missing permission
fails the test that needs it.  The last test finds permissions that no test has used.
`running(cluster, node)` starts a speaker's real control plane, which sends its VIPs (`desired_state`) to a
simulated data plane.  At `confirm_state`, that reports each VIP's first `reachable` candidate node as owner.
The fixture `accounts` installs the roles.  `program` runs the controller as the pod "controller-0".
`until` polls for a true result, or one that its second argument accepts, and returns it.
"""

from __future__ import annotations

import http.client
import json
import signal
import ssl
import urllib.request
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import Any, Final

import pytest

from lab.kube import Kube
from lab.kube.audit import FORBIDDEN, full_name, requests
from lab.kube.install import SYSTEM, Accounts
from lab.rest import Object, Rest
from speaker.controlplane.cluster.bgp_passwords import PasswordSecrets
from speaker.ipc.messages import NodeAddresses
from tests.allocator.controller_process import Program, program
from tests.speaker.controlplane.lab import NODES, RealCluster, Speaker, running
from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE, until

CONTROLLER: Final = f"{SYSTEM}:controller"
SPEAKER: Final = f"{SYSTEM}:speaker"
PODS: Final = f"/api/v1/namespaces/{SYSTEM}/pods"
METALLB: Final = f"/apis/metallb.io/v1beta1/namespaces/{SYSTEM}"


def pod(name: str, component: str, node: str) -> Object:
    return {
        "metadata": {"name": name, "labels": {"app": "metallb", "component": component}},
        "spec": {
            "nodeName": node,
            "serviceAccountName": component,
            "containers": [{"name": component, "image": "crier"}],
        },
    }


@pytest.fixture(scope="module")
def furnished(kube: Kube, accounts: Accounts) -> Accounts:
    """Create two nodes with speaker pods, a pool with both address families, and its advertisement."""
    rest = kube.rest
    for number, name in enumerate(NODES, 1):
        rest.create("/api/v1/nodes", {"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}})
        rest.create(PODS, pod(f"speaker-{name}", "speaker", name))
        address = f"127.0.2.{number}"  # the controller sends to it
        running = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]}
        rest.merge(f"{PODS}/speaker-{name}/status", {"status": running})
    rest.create(PODS, pod("controller-0", "controller", NODES[0]))
    addresses = ["203.0.113.0/30", "2001:db8::/126"]
    for kind, spec in (("IPAddressPool", {"addresses": addresses}), ("L2Advertisement", {})):
        head = {"apiVersion": "metallb.io/v1beta1", "kind": kind, "metadata": {"name": "one"}}
        rest.create(f"{METALLB}/{kind.lower()}s", {**head, "spec": spec})
    return accounts


@contextmanager
def controller(accounts: Accounts, *arguments: str) -> Iterator[Program]:
    """Run the controller, and yield it after its first writes."""
    environ = {"METALLB_ML_SECRET_NAME": "memberlist", "METALLB_DEPLOYMENT": "controller"}
    with program(accounts.controller, *arguments, **environ) as found:
        found.until("started")  # an event in its log
        yield found
        assert found.end(signal.SIGTERM) == 0


def service(name: str, **spec: Any) -> Object:
    return {
        "metadata": {"name": name},
        "spec": {"type": "LoadBalancer", "ports": [{"name": "http", "port": 80}], **spec},
    }


def ips(rest: Rest, name: str) -> list[str]:
    manifest = rest.get(f"/api/v1/namespaces/default/services/{name}") or {}
    return [entry["ip"] for entry in manifest["status"]["loadBalancer"].get("ingress", ())]


# ------------------------------------------------------------------------------------- the controller


def refusals(kube: Kube) -> list[str]:
    return [
        f"{request.account} may not {request.verb} {request.resource}"
        for request in requests(kube.directory / "audit.log")
        if request.account and request.code == FORBIDDEN
    ]


async def test_the_controller_gives_addresses_and_reports(kube: Kube, furnished: Accounts) -> None:
    rest = kube.rest
    services = "/api/v1/namespaces/default/services"
    with controller(furnished) as running:
        rest.create(services, service("four"))
        assert await until(lambda: ips(rest, "four")) == ["203.0.113.0"]
        rest.create(services, service("both", ipFamilyPolicy="RequireDualStack"))
        assert await until(lambda: ips(rest, "both")) == ["203.0.113.1", "2001:db8::"]
        four = rest.get(f"{services}/four") or {}
        assert four["metadata"]["annotations"]["metallb.io/ip-allocated-from-pool"] == "one"
        assert four["status"]["loadBalancer"]["ingress"] == [{"ip": "203.0.113.0", "ipMode": "VIP"}]

        counters = {"assignedIPv4": 2, "assignedIPv6": 1, "availableIPv4": 2, "availableIPv6": 3}
        pool = f"{METALLB}/ipaddresspools/one"
        await until(lambda: (rest.get(pool) or {}).get("status"), lambda found: found == counters)

        state = f"{METALLB}/configurationstates/controller"
        found = await until(
            lambda: rest.get(state), lambda found: (found or {}).get("status", {}).get("result") == "Valid"
        )
        assert [owner["name"] for owner in found["metadata"]["ownerReferences"]] == ["controller-0"]

        secret = await until(lambda: rest.get(f"/api/v1/namespaces/{SYSTEM}/secrets/memberlist"))
        (owner,) = secret["metadata"]["ownerReferences"]
        assert (owner["kind"], owner["name"]) == ("Deployment", "controller")

        def allocation_messages() -> list[str]:
            events = rest.request("GET", "/api/v1/namespaces/default/events")["items"]
            return [event["message"] for event in events if event["reason"] == "IPAllocated"]

        await until(allocation_messages, lambda found: 'Assigned IP ["203.0.113.0"]' in found)

        def document() -> Any:
            # The page waits for speakers, which do not run here, so the server may close the connection.
            with suppress(http.client.RemoteDisconnected):
                return json.loads(running.ask("/page.json"))  # the data of the controller's status page

        page = await until(document)
        assert [vip["services"][0] for vip in page["vips"]] == [
            "default/four",
            "default/both",
            "default/both",
        ]
        assert [pool["assigned"] for pool in page["pools"]] == [3]  # two IPv4 addresses and one IPv6
        unread = [problem for problem in page["problems"] if "could not be read" in problem["text"]]
        assert unread == []
    assert refusals(kube) == []


async def test_a_restart_of_the_controller_writes_no_service(kube: Kube, furnished: Accounts) -> None:
    rest = kube.rest
    services = "/api/v1/namespaces/default/services"

    def versions() -> dict[str, str]:
        listed = rest.request("GET", services)["items"]
        return {thing["metadata"]["name"]: thing["metadata"]["resourceVersion"] for thing in listed}

    with controller(furnished):
        rest.create(services, service("kept"))
        await until(lambda: ips(rest, "kept"))
    before = versions()
    with controller(furnished):
        rest.create(services, service("marker"))  # all earlier changes are processed before this one
        await until(lambda: ips(rest, "marker"))
        after = versions()
    assert {name: after[name] for name in before} == before
    for name in ("kept", "marker"):
        rest.delete(f"{services}/{name}")
    assert refusals(kube) == []


async def test_only_accounts_with_the_right_may_read_the_metrics(kube: Kube, furnished: Accounts) -> None:
    """A real API server answers the TokenReview and the SubjectAccessReview."""
    for name, rules in (("scraper", [{"nonResourceURLs": ["/metrics"], "verbs": ["get"]}]), ("stranger", [])):
        kube.rest.create(f"/api/v1/namespaces/{SYSTEM}/serviceaccounts", {"metadata": {"name": name}})
        role = {"metadata": {"name": name}, "rules": rules}
        kube.rest.create("/apis/rbac.authorization.k8s.io/v1/clusterroles", role)
        binding = {
            "metadata": {"name": name},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": SYSTEM}],
        }
        kube.rest.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", binding)
    anybody = ssl.create_default_context()
    anybody.check_hostname, anybody.verify_mode = False, ssl.CERT_NONE
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=anybody)
    )

    def scrape(token: str) -> int:
        url, headers = f"https://127.0.0.1:{port}/metrics", {"Authorization": f"Bearer {token}"}
        try:
            with opener.open(urllib.request.Request(url, headers=headers), timeout=PATIENCE) as answer:
                assert b"metallb_allocator_addresses_total" in answer.read()
                return int(answer.status)
        except urllib.error.HTTPError as refused:
            with refused:
                return refused.code
        except urllib.error.URLError:
            return 0  # not listening yet

    port = free_port()
    with controller(furnished, f"--port={port}"):
        allowed, stranger = (kube.token(SYSTEM, name) for name in ("scraper", "stranger"))
        assert await until(lambda: scrape(allowed)) == 200
        assert scrape(stranger) == 403
        assert scrape("nonsense") == 401
    assert refusals(kube) == []


# ---------------------------------------------------------------------------------------- the speakers


async def test_speakers_may_read_exactly_the_secrets_that_peers_refer_to(
    kube: Kube, furnished: Accounts
) -> None:
    rest, secrets = kube.rest, f"/api/v1/namespaces/{SYSTEM}/secrets"
    for name in ("tor", "other"):
        secret = {"metadata": {"name": name}, "type": "kubernetes.io/basic-auth"}
        rest.create(secrets, {**secret, "stringData": {"username": "", "password": name}})
    reference = {"passwordSecret": {"name": "tor"}}
    spec = {"myASN": 64500, "peerASN": 64501, "peerAddress": "192.0.2.99", **reference}
    peer = {"apiVersion": "metallb.io/v1beta2", "kind": "BGPPeer", "metadata": {"name": "tor"}, "spec": spec}
    peers = METALLB.replace("v1beta1", "v1beta2") + "/bgppeers"

    def readable() -> list[str]:
        return [
            name for name in ("tor", "other") if may(kube, "speaker", "watch", "", "secrets", SYSTEM, name)
        ]

    with controller(furnished):
        assert readable() == []  # the controller adds the Secret of each BGPPeer to a Role of the speakers
        rest.create(peers, peer)
        await until(readable, lambda names: names == ["tor"])
        async with control_planes(kube) as speakers:
            # Both must have read the Secret before its BGPPeer goes: a later request would be refused.
            for speaker in speakers:
                passwords = speaker.program.watches.passwords
                await until(partial(has_read, passwords, b"tor"))
        rest.delete(f"{peers}/tor")
        await until(readable, lambda names: names == [])
    assert refusals(kube) == []


def has_read(secrets: PasswordSecrets, password: bytes) -> bool:
    return [secret.data for secret in secrets.secrets().values()] == [{"password": password}]


@asynccontextmanager
async def control_planes(kube: Kube) -> AsyncIterator[tuple[Speaker, ...]]:
    cluster = RealCluster(kube)
    try:
        async with running(cluster, node=NODES[0]) as one, running(cluster, node=NODES[1]) as two:
            yield one, two
    finally:
        cluster.api.close()


def has(speaker: Speaker, address: str) -> bool:
    return address in speaker.dataplane.addresses


def lacks(speaker: Speaker, address: str) -> bool:
    return bool(speaker.dataplane.desired_states) and not has(speaker, address)


def create_web(rest: Rest) -> None:
    """Create a Service with an address and an endpoint on the first node."""
    rest.create("/api/v1/namespaces/default/services", service("web"))
    rest.create(
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
        {
            "metadata": {"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4",
            "endpoints": [{"addresses": ["10.1.0.1"], "nodeName": NODES[0], "conditions": {"ready": True}}],
            "ports": [{"name": "http", "port": 8080}],
        },
    )
    ingress = {"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.3"}]}}}
    rest.merge("/api/v1/namespaces/default/services/web/status", ingress)


def web_statuses(rest: Rest) -> list[tuple[str, list[str]]]:
    """Return node and owner references of each ServiceL2Status of the Service `web`."""
    return [
        (thing["status"]["node"], [owner["name"] for owner in thing["metadata"].get("ownerReferences", ())])
        for thing in rest.request("GET", f"{METALLB}/servicel2statuses")["items"]
        if thing.get("status", {}).get("serviceName") == "web"
    ]


def speaker_states(rest: Rest) -> list[str | None]:
    listed = rest.request("GET", f"{METALLB}/configurationstates")["items"]
    results = {thing["metadata"]["name"]: thing.get("status", {}).get("result") for thing in listed}
    return [results.get(f"speaker-{node}") for node in NODES]


def announcements(rest: Rest) -> list[str]:
    events = rest.request("GET", "/api/v1/namespaces/default/events")["items"]
    return [event["message"] for event in events if event["reason"] == "nodeAssigned"]


@pytest.mark.usefixtures("furnished")
async def test_control_planes_write_and_delete_their_statuses(kube: Kube) -> None:
    rest = kube.rest
    create_web(rest)
    statuses = partial(web_statuses, rest)
    async with control_planes(kube) as speakers:
        for speaker in speakers:
            await until(partial(has, speaker, "203.0.113.3"))
            await speaker.dataplane.confirm_state()
            await speaker.dataplane.send(NodeAddresses(()))  # no subnets, for the annotation below
        (vip,) = [v for v in speakers[0].dataplane.desired_state.vips if v.address == "203.0.113.3"]
        assert sorted(vip.candidates) == sorted(NODES)
        owner = vip.candidates[0]
        await until(statuses, lambda result: result == [(owner, [f"speaker-{owner}"])])
        await until(partial(speaker_states, rest), lambda result: result == ["Valid", "Valid"])
        leases = f"/apis/coordination.k8s.io/v1/namespaces/{SYSTEM}/leases"
        for node in NODES:
            lease = await until(partial(rest.get, f"{leases}/speaker-{node}"))
            assert lease["metadata"]["annotations"]["crier.dev/node-subnets"] == ""
            assert [owner["kind"] for owner in lease["metadata"]["ownerReferences"]] == ["Node"]
        message = f'announcing from node "{owner}" with protocol "layer2"'
        await until(partial(announcements, rest), lambda result: message in result)

        # the owner fails
        heir = next(node for node in NODES if node != owner)
        for speaker in speakers:
            speaker.dataplane.reachable.discard(owner)
            await speaker.dataplane.confirm_state()
        await until(statuses, lambda result: result == [(heir, [f"speaker-{heir}"])])

        rest.delete("/api/v1/namespaces/default/services/web")
        for speaker in speakers:
            await until(partial(lacks, speaker, "203.0.113.3"))
            await speaker.dataplane.confirm_state()
        await until(statuses, lambda result: result == [])
    rest.delete("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/web-1")
    assert refusals(kube) == []


# ------------------------------------------------------------------------------- no further permissions


DENIED: Final = [
    (account, verb, group, resource, namespace)
    for account in ("controller", "speaker")
    for verb, group, resource, namespace in [
        ("list", "", "secrets", "default"),
        ("get", "", "secrets", "kube-system"),
        ("delete", "", "secrets", SYSTEM),
        ("update", "", "services", "default"),
        ("patch", "", "services", "default"),
        ("delete", "", "services", "default"),
        ("create", "", "pods", SYSTEM),
        ("delete", "", "pods", SYSTEM),
        ("update", "", "nodes", ""),
        ("patch", "", "nodes/status", ""),
        ("create", "metallb.io", "ipaddresspools", SYSTEM),
        ("update", "metallb.io", "ipaddresspools", SYSTEM),
        ("update", "apps", "deployments", SYSTEM),
        ("create", "rbac.authorization.k8s.io", "clusterroles", ""),
        ("impersonate", "", "users", ""),
    ]
] + [  # these ask for all objects; `resourceNames` may still grant single ones
    ("controller", "patch", "rbac.authorization.k8s.io", "roles", SYSTEM),
    ("speaker", "get", "", "configmaps", "kube-system"),
    ("speaker", "list", "apps", "daemonsets", ""),
    ("speaker", "get", "", "secrets", SYSTEM),
    ("speaker", "list", "", "secrets", SYSTEM),
    ("speaker", "create", "", "secrets", SYSTEM),
    ("speaker", "update", "", "services/status", "default"),
    ("speaker", "update", "metallb.io", "ipaddresspools/status", SYSTEM),
    ("speaker", "patch", "metallb.io", "l2advertisements", SYSTEM),
]


@pytest.mark.parametrize(("account", "verb", "group", "resource", "namespace"), DENIED)
@pytest.mark.usefixtures("accounts")
def test_forbidden_requests(
    kube: Kube, account: str, verb: str, group: str, resource: str, namespace: str
) -> None:
    assert not may(kube, account, verb, group, resource, namespace)


def may(
    kube: Kube, account: str, verb: str, group: str, resource: str, namespace: str, name: str = ""
) -> bool:
    plural, _, subresource = resource.partition("/")
    attributes = {"verb": verb, "group": group, "resource": plural, "namespace": namespace, "name": name}
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SubjectAccessReview",
        "spec": {
            "user": f"system:serviceaccount:{SYSTEM}:{account}",
            "groups": ["system:serviceaccounts", f"system:serviceaccounts:{SYSTEM}", "system:authenticated"],
            "resourceAttributes": {**attributes, "subresource": subresource},
        },
    }
    answer = kube.rest.create("/apis/authorization.k8s.io/v1/subjectaccessreviews", review)
    return bool(answer["status"]["allowed"])


BGP: Final = ("bgppeers", "bgpadvertisements", "bfdprofiles", "communities")
IDLE: Final = {
    CONTROLLER: {
        # to add the owner reference to an object that another controller has created
        "patch configurationstates.metallb.io",
        "patch events",  # when the same event occurs again
        *(
            "list secrets",
            "watch secrets",
        ),  # RBAC lets the controller grant the speakers only permissions that it has itself
    },
    SPEAKER: {
        # BGP; no test here has a session or a route
        *(f"{verb} {kind}.metallb.io" for kind in BGP for verb in ("get", "list", "watch")),
        *(
            f"{verb} servicebgpstatuses.metallb.io"
            for verb in ("create", "delete", "get", "list", "patch", "watch")
        ),
        "patch servicebgpstatuses.metallb.io/status",
        # to authorize requests for /metrics, which a test above does only with the controller
        *("create tokenreviews.authentication.k8s.io", "create subjectaccessreviews.authorization.k8s.io"),
        # to add the owner reference to an object that an earlier speaker has created
        *(f"patch {kind}.metallb.io" for kind in ("servicel2statuses", "configurationstates")),
        "patch events",  # when the same event occurs again
        "create leases.coordination.k8s.io",  # for server-side apply of a new Lease
        *("get daemonsets.apps", "get configmaps"),  # to read Cilium's DaemonSet and settings
    },
}
"""Permissions that the roles need, but that the tests in this module may leave unused."""


def granted(rest: Rest, account: str) -> set[str]:
    name = {CONTROLLER: "controller", SPEAKER: "crier-speaker"}[account]
    rbac = "/apis/rbac.authorization.k8s.io/v1"
    roles = [f"{rbac}/clusterroles/{SYSTEM}:{name}", f"{rbac}/namespaces/{SYSTEM}/roles/{name}"]
    return {
        f"{verb} {full_name(group, *resource.split('/'))}"
        for role in roles
        for rule in (rest.get(role) or {})["rules"]
        for group in rule["apiGroups"]
        for resource in rule["resources"]
        for verb in rule["verbs"]
    }


@pytest.mark.parametrize("account", [CONTROLLER, SPEAKER])
def test_all_granted_permissions_are_used(
    kube: Kube, furnished: Accounts, account: str, request: pytest.FixtureRequest
) -> None:
    assert furnished
    ran = {item.name for item in request.session.items if item.path == request.path}
    needed = (
        test_the_controller_gives_addresses_and_reports,
        test_control_planes_write_and_delete_their_statuses,
        test_speakers_may_read_exactly_the_secrets_that_peers_refer_to,
    )
    if not ran >= {test.__name__ for test in needed}:
        pytest.skip("the tests that use the roles were not selected")
    used = {
        f"{request.verb} {request.resource}"
        for request in requests(kube.directory / "audit.log")
        if request.account == account
    }
    # an account that may list all objects may read each
    implied = {"get " + permission.partition(" ")[2] for permission in used if permission.startswith("list ")}
    idle = granted(kube.rest, account) - used - implied
    may_be = IDLE[account]
    assert not idle - may_be, f"granted but not used: {sorted(idle - may_be)}"
    never = may_be - granted(kube.rest, account)
    assert not never, f"not granted at all: {sorted(never)}"
