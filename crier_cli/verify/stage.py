"""Creates and deletes the namespace of `crier verify` with its Services and pods, and reads the pods' logs.

The test has a Service for each pool and address family (a target), one backend pod, and a client pod on each
node, which connects to the Services' VIPs.  `objects.py` builds these objects.  The namespace is
`privileged`, so that Pod Security admission allows clients with hostNetwork.

`crier drill` puts its own Service and pods into such a namespace.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import nullcontext, suppress
from typing import Any, Final

import trio

from crier.kube.client import Api, decode_document
from crier.kube.errors import ApiError, Forbidden, NotFound, TooManyRequests, Unavailable
from crier.kube.model.service import Service
from crier.kube.model.wire import decode_meta
from crier.kube.resources import NAMESPACES, NETWORK_POLICIES, PODS, SECRETS, SERVICES, Resource
from crier_cli.common.command import CliError
from crier_cli.common.exit_status import Exit
from crier_cli.verify import objects
from crier_cli.verify.findings import CheckedVip, Client
from crier_cli.verify.objects import BACKEND, LABELS, MANAGED_BY, Target
from crier_cli.verify.reports import parse_log

POLL_INTERVAL: Final = 0.2
ACCOUNT_TIMEOUT: Final = 10.0
"""Seconds until a new namespace has its service account, which every pod needs."""
REMOVE_TIMEOUT: Final = 30.0
MAX_LOG: Final = 1 << 20
PULL_ERRORS: Final = ("ErrImagePull", "ImagePullBackOff")
PULL_SECRET_TYPES: Final = ("kubernetes.io/dockerconfigjson", "kubernetes.io/dockercfg")


class Refused(CliError):
    """The API has refused an object.  The HTTP status does not say why, because a policy chooses its own."""

    def __init__(self, resource: Resource, problem: ApiError) -> None:
        lacks_permission = "cannot create resource" in problem.message  # the words of the authorizer
        text = f"the API refuses the test's {resource.kind}: {problem.message}"
        super().__init__(Exit.FORBIDDEN if lacks_permission else Exit.WRONG, text)


class Stage:
    """The temporary namespace in which one run of the test takes place."""

    def __init__(self, api: Api, say: Callable[[str], None], *, lifetime: int = objects.LIFETIME) -> None:
        self._api = api
        self._say = say
        self.name = objects.choose_name()
        self.lifetime = lifetime
        """Seconds after which another run may delete the namespace."""
        self._created = False
        """True if the namespace may exist because of this run."""
        self._clients: tuple[str, ...] = ()
        """The nodes that have a client pod; empty until `start_pods` has succeeded."""
        self._pull_secrets: list[str] = []
        self._pull_advice = "check that a pod in a new namespace may pull the speakers' image"

    async def create(self, *, privileged: bool = True) -> None:
        """Create the namespace, and delete the leftovers of earlier runs.  Raises ApiError and Refused."""
        namespace = objects.namespace(self.name, privileged=privileged, lifetime=self.lifetime)
        with trio.CancelScope(shield=True):  # otherwise the API server could create it after `remove`
            try:
                created = await self.create_object(NAMESPACES, namespace)
            except Unavailable:
                self._created = True  # there was no response, so it may exist
                raise
            self._created = True
        await self._delete_leftovers(now=decode_meta(created).creation_timestamp)

    async def _delete_leftovers(self, now: str | None) -> None:
        """Delete old test namespaces.  `now` is the API server's time, as this machine's may be wrong."""
        selector = f"{MANAGED_BY}={LABELS[MANAGED_BY]}"
        async for page in self._api.list_pages(NAMESPACES, label_selector=selector):
            for meta in map(decode_meta, page.items):
                if meta.name == self.name or not objects.is_test_namespace(meta.name):
                    continue
                lifetime = (meta.annotations or {}).get(objects.LIFETIME_ANNOTATION)
                if not objects.is_left_over(meta.creation_timestamp, now, lifetime):
                    self._say(
                        f"another run may still use the namespace {meta.name}; if there is none, delete it: "
                        f"kubectl delete namespace {meta.name}"
                    )
                    continue
                self._say(f"deleting {meta.name}, which an earlier run has left")
                await self._delete(meta.name, meta.uid or "")

    async def remove(self) -> None:
        """Delete the namespace and everything in it, and wait until it is gone."""
        if not self._created:
            return
        with trio.CancelScope(shield=True), trio.move_on_after(REMOVE_TIMEOUT):
            try:
                await self._delete(self.name)
                while True:
                    await self._api.get(NAMESPACES, self.name)
                    await trio.sleep(POLL_INTERVAL)
            except NotFound:
                return
            except ApiError as problem:
                self._say(f"cannot delete namespace {self.name}: {problem.message}")
                return
        self._say(f"Kubernetes is still deleting namespace {self.name}")

    async def _delete(self, name: str, uid: str = "") -> None:
        with suppress(NotFound):
            await self._api.delete(NAMESPACES, name, uid=uid)

    # ------------------------------------------------------------------------------------ the Services

    async def create_services(
        self, targets: Iterable[Target], lb_class: str
    ) -> tuple[list[Target], list[str]]:
        """Create a Service for each target.  Return the targets that got one, and why the others did not."""
        created, refused = [], []
        for target in targets:
            try:
                await self.create_object(SERVICES, objects.service(target, lb_class))
            except Refused as refusal:  # by a policy or a quota, or the cluster lacks this address family
                if refusal.status == Exit.FORBIDDEN:
                    raise
                refused.append(f"{target}: {refusal}")
            else:
                created.append(target)
        return created, refused

    async def wait_for_addresses(self, targets: Iterable[Target], timeout: float) -> tuple[CheckedVip, ...]:
        """Return a VIP for each target.  Its address is "" if there is none after `timeout` seconds."""
        began = trio.current_time()
        vips: dict[Target, CheckedVip] = {}
        waiting = list(targets)
        while waiting:
            seconds = trio.current_time() - began
            for target in tuple(waiting):
                service = Service.decode(await self._api.get(SERVICES, target.name, namespace=self.name))
                address = next(filter(None, service.ingress_ips), "")
                if address or seconds >= timeout:
                    vips[target] = CheckedVip(target, address, seconds)
                    waiting.remove(target)
            if waiting:
                await trio.sleep(POLL_INTERVAL)
        return tuple(vips.values())

    # ---------------------------------------------------------------------------------------- the pods

    async def use_pull_secrets(self, namespace: str, speaker_pod: str, *, may_copy: bool) -> None:
        """Let the test's pods name the imagePullSecrets of a speaker.

        From Kubernetes 1.35, a pod gets a cached image only with the credentials that have pulled it, or with
        others that the registry accepts (KEP-2535).  The kubelet ignores a Secret that does not exist.
        """
        with nullcontext() if may_copy else suppress(Forbidden, NotFound):
            spec = decode_document(await self._api.get(PODS, speaker_pod, namespace=namespace))["spec"]
            self._pull_secrets = [each["name"] for each in spec.get("imagePullSecrets") or () if each]
        if may_copy:
            for name in self._pull_secrets:
                await self._copy_pull_secret(namespace, name)
        elif self._pull_secrets:
            self._pull_advice = "add --copy-pull-secrets, which gives the test the speakers' imagePullSecrets"

    async def _copy_pull_secret(self, namespace: str, name: str) -> None:
        try:
            secret = decode_document(await self._api.get(SECRETS, name, namespace=namespace))
            if secret.get("type") in PULL_SECRET_TYPES:
                await self.create_object(SECRETS, objects.pull_secret(name, secret))
        except (NotFound, Refused) as problem:  # the pods may start without it, or an operator has copied it
            self._say(f"Secret {name} is not copied: {problem}")

    async def start_pods(self, images: Mapping[str, str], addresses: tuple[str, ...]) -> None:
        """Start the backend on the first node, and a client on each node.  `images`: each node's image."""
        first, image = next(iter(images.items()))
        await self.admit_connections()
        await self.create_pod(objects.backend_pod(first, image))
        # The seconds between a client's ARP or NDP requests, which grow with the clients and the addresses.
        interval = objects.request_interval(len(images), len(addresses))
        may_use_lan = True
        for node, image in images.items():
            # A pod with hostNetwork can also test over the LAN.  After one refusal, use normal pods.
            if may_use_lan:
                try:
                    await self.create_pod(objects.client_pod(node, image, addresses, interval, lan=True))
                    continue
                except Refused as refusal:
                    may_use_lan = False
                    self._say(f"no test over the LAN, which needs hostNetwork: {refusal}")
            await self.create_pod(objects.client_pod(node, image, addresses, interval, lan=False))
        self._clients = tuple(images)

    async def admit_connections(self) -> None:
        try:
            await self.create_object(NETWORK_POLICIES, objects.network_policy())
        except Refused as refusal:
            self._say(f"{refusal}; only a cluster that denies all traffic by default needs it")

    async def create_pod(self, pod: dict[str, Any]) -> bytes:
        """Create a pod.  Try again while the namespace has no service account."""
        pod["spec"]["imagePullSecrets"] = [{"name": name} for name in self._pull_secrets]
        deadline = trio.current_time() + ACCOUNT_TIMEOUT
        while True:
            try:
                return await self.create_object(PODS, pod)
            except Refused as refusal:
                if "serviceaccount" not in str(refusal) or trio.current_time() >= deadline:
                    raise
            await trio.sleep(POLL_INTERVAL)

    async def create_object(self, resource: Resource, body: dict[str, Any]) -> bytes:
        """Create the namespace or an object in it.  Raises Refused, or ApiError if the API does not work."""
        try:
            return await self._api.create(resource, body, namespace=self.name)
        except Unavailable, TooManyRequests:
            raise
        except ApiError as problem:
            raise Refused(resource, problem) from None

    async def read_clients(self) -> tuple[Client, ...]:
        """Return the reports of all clients."""
        clients: dict[str, Client] = {}

        async def read(node: str) -> None:
            path = PODS.path(self.name, objects.client_name(node), f"log?limitBytes={MAX_LOG}")
            try:
                log = await self._api.fetch(path, headers={"Accept": "*/*"})
            except ApiError as problem:
                clients[node] = Client(node, error=problem.message)
                with suppress(ApiError):
                    if reason := await self.explain_pod(objects.client_name(node)):
                        clients[node] = Client(node, error=reason)
                return
            reports, last_other_line = parse_log(log.decode("utf-8", "replace"))
            # The last line that is no report may be an error.  It is shown only if `reports` is empty.
            clients[node] = Client(node, reports, last_other_line or "it has reported nothing yet")

        async with trio.open_nursery() as nursery:
            for node in self._clients:
                nursery.start_soon(read, node)
        return tuple(clients[node] for node in self._clients)

    async def explain_backend(self) -> str:
        """Return why the backend does not run; "" if it runs, or if it was not started."""
        return await self.explain_pod(BACKEND) if self._clients else ""

    async def explain_pod(self, name: str) -> str:
        """Return why a pod does not run; "" if it runs."""
        pod = decode_document(await self._api.get(PODS, name, namespace=self.name))
        status = pod.get("status") or {}
        if status.get("phase") == "Running":
            return ""
        states = [each.get("state") or {} for each in status.get("containerStatuses") or ()]
        reasons = [detail.get("reason") for state in states for detail in state.values()]
        reason = next(filter(None, reasons), None) or status.get("reason") or str(status.get("phase"))
        return f"{reason}; {self._pull_advice}" if reason in PULL_ERRORS else reason
