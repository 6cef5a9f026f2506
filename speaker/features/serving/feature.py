"""Attaches the serving tests and the orders to the control plane, and reports the nodes that fail."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

import trio
from msgspec.structs import replace

from crier.documents.lan_document import LanConnection
from crier.documents.move_tests import Tally
from crier.documents.speaker_documents import FailedTest, SpeakerDocument
from crier.election.cluster_state import ClusterView
from crier.kube import resources
from crier.kube.client import Api
from crier.kube.errors import ApiError
from crier.kube.model.node import Node
from crier.ops import logs
from crier.ops.clock import unix_time
from crier.ops.metrics import Family, Reported
from crier.ops.pacing import next_tick
from crier.ops.text import short_list
from speaker.controlplane.feature import Context, Feature
from speaker.controlplane.l2.plan import L2Plan
from speaker.controlplane.status import events
from speaker.features.serving.cases import Cases, list_sharers
from speaker.features.serving.clients import FailingClients
from speaker.features.serving.orders import Orders
from speaker.features.serving.tester import ROUND_INTERVAL, TRIAL_SYNS, Tester
from speaker.ipc.messages import FailingPorts, PublishVerdicts, TcpPort
from speaker.ipc.verdicts import NodeVerdict, VerdictKind

log = logs.get(__name__)

SYN_TIMEOUT: Final = 0.5
MAX_LISTED: Final = 64
"""Largest number of a node's failing VIPs in `/status`."""
API_TIMEOUT: Final = 2.0
API_ATTEMPTS: Final = (0.0, 0.3, 0.6, 0.9, 1.2)
"""Seconds after which the requests begin.  Each connection may lead to another API server."""


async def _reaches_api(api: Api, node: str) -> bool:
    """Return whether an API server reads this node from its database.  A watch may come from a cache."""
    has_responded = trio.Event()

    async def read_node(delay: float) -> None:
        await trio.sleep(delay)
        with suppress(ApiError):
            await api.get(resources.NODES, node)
            has_responded.set()

    async with trio.open_nursery() as nursery:
        for delay in API_ATTEMPTS:
            nursery.start_soon(read_node, delay)
        with trio.move_on_after(API_TIMEOUT):
            await has_responded.wait()
        nursery.cancel_scope.cancel()
    return has_responded.is_set()


class ServingTests(Feature):
    """Sends the data plane verdicts about the VIPs of other nodes."""

    def __init__(self, context: Context) -> None:
        self._context, self._me = context, context.settings.node_name
        self._plan = L2Plan()
        self._nodes: Mapping[str, Node] = {}
        self._cases: Cases | None = None
        """None after a change of the cluster."""
        self._clients = FailingClients()
        self._orders = Orders(context.dataplane)
        self._tester = Tester(self._me, context.settings.hiccup_time)

    async def start(self, nursery: trio.Nursery) -> None:
        nursery.start_soon(self._run, nursery)

    def handle_plan(self, plan: L2Plan, view: ClusterView) -> None:
        if plan is not self._plan:
            self._plan, self._nodes, self._cases = plan, view.nodes, None
            self._orders.handle_plan(plan, view.nodes, trio.current_time())

    def handle_members(self) -> None:
        self._cases = None

    def handle_vip_statuses(self) -> None:
        self._cases = None

    def handle_failing_ports(self, failing: FailingPorts) -> None:
        if self._context.settings.serving_tests:
            self._tester.handle_failing_ports(failing)

    def _read_cases(self) -> Cases:
        if self._cases is None:
            self._cases = Cases(self._plan, self._nodes, self._context.dataplane)
        return self._cases

    async def _run(self, nursery: trio.Nursery) -> None:
        context = self._context
        while True:
            now = trio.current_time()
            if context.settings.serving_tests or context.settings.balance:
                self._watch_clients(now)
            if context.cluster.is_current:
                self._publish(self._orders.list_requests(now, unix_time()))
            if self._orders.needs_api_check(now):
                self._orders.note_api_check(now, reaches_api=True)  # until the result is known
                nursery.start_soon(self._check_api)
            self._publish(self._orders.list_consents(now))
            if context.settings.serving_tests:
                self._publish(await self._test(now))
            await trio.sleep_until(next_tick(now, ROUND_INTERVAL))

    def _publish(self, verdicts: Iterable[NodeVerdict]) -> None:
        if news := tuple(verdicts):
            self._context.send(PublishVerdicts(news))

    def _watch_clients(self, now: float) -> None:
        """Ask for tests of the ports whose clients fail.  With `--balance`, the VIP's owner tests, too."""
        cases, settings = self._read_cases(), self._context.settings
        testable = cases.all_ports if settings.balance else cases.own_ports
        for request in self._clients.list_requests(
            cases, testable, self._context.take_client_attempts(), now
        ):
            ports = short_list([f"{port.address} port {port.number}" for port in request.ports])
            log.info("clients_fail", ports=ports, asked=short_list(request.speakers))
            self._context.send(request)

    async def _check_api(self) -> None:
        """Catch up with the API, because a peer has seen a change that this speaker has not."""
        api = self._context.api
        api.close()  # an idle connection may lead to an API server that has died
        if reaches_api := await _reaches_api(api, self._me):
            api.restart_watches()
        log.info("order_checked", reaches_api=reaches_api)
        self._orders.note_api_check(now := trio.current_time(), reaches_api=reaches_api)
        self._publish(self._orders.list_consents(now))

    async def _test(self, now: float) -> list[NodeVerdict]:
        if not (tests := self._tester.plan_round(self._read_cases(), now)):
            return []
        syns = {
            LanConnection(node, *port): count for test in tests for (node, port), count in test.syns.items()
        }
        found: list[LanConnection] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._test_own_node, syns, found)
            found += await self._context.send_test_syns(syns, SYN_TIMEOUT)
        results = {(each.node, TcpPort(each.address, each.port)): Tally.of(each) for each in found}
        verdicts = self._tester.judge_round(self._read_cases(), tests, results, now)
        self._report(verdicts)
        return verdicts

    async def _test_own_node(self, targets: Iterable[LanConnection], found: list[LanConnection]) -> None:
        for target in (each for each in targets if each.node == self._me):
            services = (each.service for each in list_sharers(self._plan, target.address))
            if service := next((each for each in services if target.port in each.tcp_ports), None):
                found += await self._context.connect_half_open(service, [target], SYN_TIMEOUT, TRIAL_SYNS)

    def _report(self, verdicts: Iterable[NodeVerdict]) -> None:
        """Log the news about each VIP.  A Service gets one Event for all its addresses."""
        failures: dict[tuple[str, str], events.Event] = {}
        for verdict in verdicts:
            address, node, successor = verdict.address, verdict.node, verdict.successor
            known = self._read_cases().failures.get((node, address))
            if verdict.kind is VerdictKind.RECOVERED:
                log.info("node_passes_tests", vip=address, node=node)
            elif verdict.kind is VerdictKind.FAILS and (known is None or known.successor != successor):
                log.warning(
                    "node_fails_tests", vip=address, node=node, to=successor, blames_node=verdict.blames_node
                )
                for service in (each.service for each in list_sharers(self._plan, address)):
                    failures[service.key, node] = events.node_fails_tests(service, node, successor)
        for event in failures.values():
            self._context.record_event(event)

    def _list_failing(self) -> list[tuple[str, list[str]]]:
        """Return the nodes that fail this speaker's tests, each with the VIPs."""
        by_node: dict[str, list[str]] = {}
        for verdict in self._read_cases().failures.values():
            if verdict.author == self._me:
                by_node.setdefault(verdict.node, []).append(verdict.address)
        return sorted(by_node.items())

    def add_status(self, document: SpeakerDocument) -> SpeakerDocument:
        failed = tuple(FailedTest(node, tuple(vips[:MAX_LISTED])) for node, vips in self._list_failing())
        return replace(document, failed_tests=failed)

    def list_metrics(self) -> Iterator[Family]:
        yield Reported(
            "crier_speaker_failing_vips",
            "VIPs that fail this speaker's test SYNs through a node, although they work through another one.",
            "gauge",
            lambda: [((node,), len(vips)) for node, vips in self._list_failing()],
            ("failing_node",),
        )
