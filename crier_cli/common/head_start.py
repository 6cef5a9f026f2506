"""Starts the ARP and NDP requests of `crier status`, `doctor` and `why` before anything else.

Such a request waits half a second for a second host that claims the address.  This time passes while the
subcommand is imported, and reads the cluster.  So this module imports little, not even trio, and works in
threads.  It only guesses what the subcommand will ask for.  A wrong guess costs a few ARP requests and SYNs,
and changes no result.  The subcommand also reports all errors.
"""

from __future__ import annotations

import argparse
import copy
import socket
import threading
from collections.abc import Callable
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from itertools import product
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from bgp_lite.host.addresses import addresses
from crier.inspect import pod_requests
from crier.inspect.objects import ProgramPod
from crier.inspect.pod_requests import LAN_CHECKERS, STATUS_AFTER_ARP, TOKEN_REQUEST, VIEWER
from crier.kube.access import NoCluster
from crier.kube.errors import ApiError
from crier.kube.model.addresses import parse_valid_addresses
from crier.kube.model.annotations import NODE_ANNOTATION
from crier.kube.model.service import Service
from crier.kube.pages import Pager
from crier.kube.resources import PODS, SERVICE_ACCOUNTS, SERVICES
from crier.kube.transport import Transport
from crier.net.kernel_tables import list_neighbours
from crier.net.responders import find_responders
from crier.ops.http.headers import OPTIONAL_QUERY, PROXIED_TOKEN
from crier_cli.common.early_results import EarlyResults
from crier_cli.common.flags import SPEAKER_SELECTORS, may_test_as_client, usual_namespace
from crier_cli.common.login import log_in

HEAD_START: Final = 0.1
"""Longest time in seconds for which the imports wait for the first requests, which they would slow down."""
TIMEOUT_FACTOR: Final = 3
"""An early request to a pod gets so many times `--timeout`, so that the subcommand's timeout comes first."""
_BAD_RESPONSES: Final = (ApiError, msgspec.MsgspecError, ValueError, RecursionError)


class _Abilities(msgspec.Struct, frozen=True):
    """A part of `SpeakerDocument`, whose module is slow to import."""

    tests_half_open: bool = False


def begin(options: argparse.Namespace) -> EarlyResults:
    """Log in, and start the requests in the background."""
    early, options = EarlyResults(), copy.copy(options)  # the subcommand corrects the namespace in its own
    login = early.start("login", partial(log_in, options))
    _run_in_thread(lambda: HeadStart(options, login.result(), early).start_requests()).join(HEAD_START)
    return early


def _run_in_thread(work: Callable[[], object]) -> threading.Thread:
    def run() -> None:
        with suppress(NoCluster, OSError, CancelledError, *_BAD_RESPONSES):
            work()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


class HeadStart:
    """Finds the speakers and the Service, and starts their tests.  The methods block the thread."""

    def __init__(self, options: argparse.Namespace, transport: Transport, early: EarlyResults) -> None:
        self._options, self._transport, self._early = options, transport, early
        self._token = self._namespace = ""

    def start_requests(self) -> None:
        if "service" not in self._options:
            for pod in self._log_in_to_speakers()[:LAN_CHECKERS]:
                self._start_fetching(pod, STATUS_AFTER_ARP)
        elif (service := self._find_service()) and any(service.ingress_ips):
            if may_test_as_client(self._options) and hasattr(socket, "AF_PACKET"):
                self._start_resolving(service)
            speakers, owner = self._log_in_to_speakers(), service.annotations.get(NODE_ANNOTATION)
            others = [pod for pod in speakers if pod.node != owner][:LAN_CHECKERS]
            for pod in (pod for pod in speakers if pod.node == owner or pod in others):
                _run_in_thread(partial(self._start_service_test, pod, service))

    def _find_service(self) -> Service | None:
        """Return the only Service with the name, or else the one in the namespace of -n."""
        namespace, _, name = self._options.service.rpartition("/")
        items = self._list(SERVICES.path(namespace or None), field_selector=f"metadata.name={name}")
        found = list(map(Service.decode, items))
        if len(found) > 1:
            found = [each for each in found if each.namespace == self._options.namespace]
        return found[0] if found else None

    def _start_resolving(self, service: Service) -> None:
        """Send ARP or NDP requests for the addresses in a subnet that has this machine and the API server."""
        self._early.start("neighbors", list_neighbours).result()  # the replies may change this table
        api = list(parse_valid_addresses([urlsplit(self._transport.host).hostname or ""]))
        for own, vip in product(addresses() if api else (), parse_valid_addresses(service.ingress_ips)):
            subnet = ip_network((own.ip, own.prefix_length), strict=False)
            if api[0] in subnet and vip in subnet:
                query = socket.if_indextoname(own.index), str(vip)
                with suppress(CancelledError):  # a second address in the same subnet
                    self._early.start(query, partial(find_responders, *query))

    def _log_in_to_speakers(self) -> list[ProgramPod]:
        """Get the token for the speakers.  Return the first ready ones, by name."""
        if self._options.via != "proxy":
            return []
        namespaces = dict.fromkeys((self._options.namespace, usual_namespace()))  # -n may be the Service's
        for namespace, labels in product(namespaces, SPEAKER_SELECTORS):
            if pods := list(map(ProgramPod.decode, self._list(PODS.path(namespace), label_selector=labels))):
                path = SERVICE_ACCOUNTS.path(namespace, VIEWER, "token")
                body = msgspec.json.encode(TOKEN_REQUEST)
                response = self._start("POST", path, body=body, timeout=self._options.timeout).result()
                self._token, self._namespace = pod_requests.decode_token(response), namespace
                return sorted((pod for pod in pods if pod.ready), key=lambda pod: pod.name)
        return []

    def _start_service_test(self, pod: ProgramPod, service: Service) -> None:
        path, headers = self._build_request(pod, "/status", "own")
        status = self._transport.request("GET", path, headers=headers, timeout=self._options.timeout)
        abilities = msgspec.json.decode(status, type=_Abilities)
        # A guess must not reach an application, as datagrams and the test of an older speaker would.
        if abilities.tests_half_open and not self._options.reach_application:
            self._start_fetching(pod, pod_requests.make_test_path(service.key, sends_datagrams=False))

    def _start_fetching(self, pod: ProgramPod, page: str) -> None:
        path, headers = self._build_request(pod, page, "all")
        self._start("GET", path, headers=headers, timeout=TIMEOUT_FACTOR * self._options.timeout)

    def _build_request(self, pod: ProgramPod, page: str, view: str) -> tuple[str, dict[str, str]]:
        """Return the path and the headers of a request for a speaker's page."""
        headers = {PROXIED_TOKEN: f"Bearer {self._token}", OPTIONAL_QUERY: f"view={view}"}
        return pod_requests.make_proxy_path(self._namespace, pod, page), headers

    def _start(self, method: str, path: str, **options: Any) -> Future[bytes]:
        request = partial(self._transport.request, method, path, **options)
        return self._early.start((method, path), request)

    def _list(self, path: str, **selectors: Any) -> list[bytes]:
        """Return the first objects of a list."""
        pager = Pager(self._transport, path, timeout=self._options.timeout, **selectors)
        return list(map(bytes, pager.fetch().items))
