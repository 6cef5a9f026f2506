"""Tests that the ARP checks of `status` and `why` begin before the import, and are not sent twice.

The speakers `a` to `e` run on nodes of the same names.  `e` has the address of default/web.
"""

from __future__ import annotations

import json
import subprocess
import sys
from argparse import Namespace
from types import SimpleNamespace

import pytest
import trio

from crier.inspect.local_probe import Answer
from crier.inspect.objects import ProgramPod
from crier.inspect.pod_client import STATUS_AFTER_ARP, PodClient, Unreachable, make_test_path
from crier.inspect.speaker_documents import KernelRoute, SpeakerDocument, WhyDocument
from crier.kube.pages import decode_page
from crier_cli.common import address_query, head_start
from crier_cli.common.command import Command
from crier_cli.common.exit_status import Exit

WEB, TEST = "192.0.2.200", make_test_path("default/web", sends_datagrams=False)
PODS = {
    name: {
        "metadata": {"name": name, "namespace": "x", "labels": {"app": "metallb", "component": "speaker"}},
        "spec": {"nodeName": name},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
    }
    for name in "abcde"
}
SERVICE = {
    "metadata": {"name": "web", "namespace": "default", "annotations": {"crier.dev/node": "e"}},
    "spec": {"type": "LoadBalancer"},
    "status": {"loadBalancer": {"ingress": [{"ip": WEB}]}},
}


class Api:
    """Records the pod and the page of each request that makes a speaker wait for ARP replies."""

    def __init__(self, host="192.0.2.1", *, is_old=False, silent="") -> None:
        self.transport, self.checks = SimpleNamespace(host=f"https://{host}:6443"), []
        self._is_old, self._silent = is_old, silent

    async def create(self, *_, **__):
        return b'{"status": {"token": "t"}}'

    async def list_pages(self, resource, **_):
        items = [*PODS.values()] if resource.plural == "pods" else [SERVICE]
        yield decode_page(json.dumps({"metadata": {}, "items": items}).encode())

    async def fetch(self, path, **_):
        name, page = path.split("%3A")[1], path.partition("proxy")[2]
        if "?" in page:
            self.checks.append((name, page))
            await trio.sleep(1000 if name == self._silent else 0.5)
        return json.dumps({"node": name, "tests_half_open": not self._is_old}).encode()


async def run(api, show, monkeypatch, **options):
    """Run a subcommand whose import takes 0.3 s.  Return the checks that had begun before the import."""
    early = []

    async def import_slowly(function, **_):
        await trio.sleep(0.01)
        early.extend(api.checks)
        await trio.sleep(0.3)
        return function()

    monkeypatch.setattr(trio.to_thread, "run_sync", import_slowly)
    command = Command(Namespace(namespace="x", **options), api, PodClient(api, "x"), None)
    assert await head_start._show(lambda: SimpleNamespace(show=show), command) == Exit.OK
    return sorted(early)


def fetch(command, name, path, form):
    return command.pods.fetch(ProgramPod.decode(json.dumps(PODS[name]).encode()), f"{path}#view=all", form)


async def test_status_waits_once_for_the_whole_check_and_once_for_a_silent_speaker(
    autojump_clock, monkeypatch
):
    api, began = Api(silent="b"), trio.current_time()

    async def show(command):
        assert (await fetch(command, "a", STATUS_AFTER_ARP, SpeakerDocument)).node == "a"
        assert trio.current_time() - began == pytest.approx(0.5)
        with pytest.raises(Unreachable):
            await fetch(command, "b", STATUS_AFTER_ARP, SpeakerDocument)
        return Exit.OK

    assert await run(api, show, monkeypatch) == [(name, STATUS_AFTER_ARP) for name in "abc"]
    assert len(api.checks) == 3


WHY = {"service": "web", "lan": None, "no_client_test": True, "reach_application": False}


@pytest.mark.parametrize(("is_old", "asked"), [(False, "abce"), (True, "")])
async def test_why_asks_the_owner_and_three_others_unless_they_are_old(
    is_old, asked, autojump_clock, monkeypatch
):
    api = Api(is_old=is_old)

    async def show(command):
        for _ in range(2):  # a repeated test is a new one
            await fetch(command, "e", TEST, WhyDocument)
        return Exit.OK

    assert await run(api, show, monkeypatch, **WHY) == [(name, TEST) for name in asked]
    assert api.checks.count(("e", TEST)) == 2


@pytest.mark.parametrize(
    ("api_host", "no_client_test", "is_sent"),
    [("192.0.2.1", False, True), ("192.0.2.1", True, False), ("127.0.0.1", False, False)],
)
async def test_this_machine_asks_early_only_on_the_lan_of_the_api_server(
    api_host, no_client_test, is_sent, autojump_clock, monkeypatch
):
    sent = []

    async def resolve(*query):
        sent.append(query)
        return Answer(WEB, ())

    async def show(_):
        return Exit.OK

    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setattr(address_query, "resolve", resolve)
    monkeypatch.setattr(address_query, "may_send_frames", lambda _: True)
    routes = KernelRoute("192.0.2.0/24", "eth0"), KernelRoute("0.0.0.0/0", "tun0")
    monkeypatch.setattr(head_start, "read_routes", lambda: routes)
    await run(Api(api_host), show, monkeypatch, **WHY | {"no_client_test": no_client_test})
    assert sent == [("eth0", WEB)] * is_sent


def test_the_first_requests_wait_neither_for_the_diagnosis_nor_for_the_reader():
    program = "import sys, crier_cli.common.head_start; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert {"crier.inspect.cluster", "crier.diagnosis.finding"}.isdisjoint(modules.stdout.split())
