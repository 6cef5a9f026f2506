"""Tests that the ARP checks of `status` and `why` begin before the import, and are not sent twice.

The speakers `a` to `e` run on nodes of the same names.  `e` has the address of default/web.
"""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
from concurrent.futures import CancelledError
from ipaddress import ip_address
from types import SimpleNamespace

import pytest

from crier.inspect.objects import ProgramPod
from crier.inspect.pod_client import PodClient, Unreachable
from crier.inspect.pod_requests import STATUS_AFTER_ARP, make_test_path
from crier.inspect.speaker_documents import SpeakerDocument, WhyDocument
from crier.kube.client import Api
from crier.kube.errors import unavailable
from crier_cli.common import address_query, head_start
from crier_cli.common.early_results import EarlyResults, EarlyTransport
from crier_cli.common.parsers import make_parser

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


class Cluster:
    """A transport.  It records each request that makes a speaker wait for ARP replies, and counts tokens."""

    def __init__(self, host="192.0.2.1", *, is_old=False, broken="") -> None:
        self.host, self.checks, self.tokens = f"https://{host}:6443", [], 0
        self._is_old, self._broken = is_old, broken

    def request(self, _, path, **__):
        if path.endswith("/token"):
            self.tokens += 1
            return b'{"status": {"token": "t"}}'
        if "proxy" not in path:
            items = [*PODS.values()] * ("/x/" in path) if path.endswith("pods") else [SERVICE]
            return json.dumps({"metadata": {}, "items": items}).encode()
        name, page = path.split("%3A")[1], path.partition("proxy")[2]
        if "?" in page:
            self.checks.append((name, page))
        if name == self._broken:
            raise unavailable("no route")
        return json.dumps({"node": name, "tests_half_open": not self._is_old}).encode()


@pytest.fixture
def begin(monkeypatch):
    """Return a function that runs the head start to its end, on a machine that has 192.0.2.9/24 on `lo`."""
    own = SimpleNamespace(ip=ip_address("192.0.2.9"), prefix_length=24, index=socket.if_nametoindex("lo"))
    monkeypatch.setattr(head_start, "addresses", lambda: [own, own])
    monkeypatch.setattr(head_start, "find_responders", lambda *_: ("early",))
    monkeypatch.setattr(address_query, "find_responders", lambda *_: ("late",))
    monkeypatch.setenv("METALLB_NAMESPACE", "x")
    monkeypatch.delenv("CRIER_NO_CLIENT_TEST")
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)

    def run(cluster, line):
        subcommand, *arguments = line.split()
        with monkeypatch.context() as patch:
            patch.setattr(head_start, "log_in", lambda _: cluster)
            patch.setattr(threading.Thread, "start", threading.Thread.run)
            patch.setattr(threading.Thread, "join", lambda *_: None)
            early = head_start.begin(make_parser(subcommand).parse_args(arguments))
        return early, PodClient(Api(EarlyTransport(cluster, early)), "x")

    return run


def fetch(pods, name, path, form):
    return pods.fetch(ProgramPod.decode(json.dumps(PODS[name]).encode()), f"{path}#view=all", form)


async def test_status_gets_the_responses_and_the_errors_of_the_early_requests(begin):
    _, pods = begin(cluster := Cluster(broken="b"), "status")
    assert cluster.checks == [(name, STATUS_AFTER_ARP) for name in "abc"]
    assert (await fetch(pods, "a", STATUS_AFTER_ARP, SpeakerDocument)).node == "a"
    with pytest.raises(Unreachable, match="no route"):
        await fetch(pods, "b", STATUS_AFTER_ARP, SpeakerDocument)
    assert (len(cluster.checks), cluster.tokens) == (3, 1)


@pytest.mark.parametrize(
    ("line", "is_old", "asked"),
    [
        ("why web", False, "abce"),
        ("why -n default web", False, "abce"),
        ("why web", True, ""),
        ("why web --reach-application", False, ""),
        ("why web --via node", False, ""),
    ],
)
async def test_why_asks_the_owner_and_three_others_unless_that_reaches_the_application(
    line, is_old, asked, begin
):
    _, pods = begin(cluster := Cluster(is_old=is_old), line)
    assert cluster.checks == [(name, TEST) for name in asked]
    for _ in range(2):  # a repeated test is a new one
        await fetch(pods, "e", TEST, WhyDocument)
    assert cluster.checks.count(("e", TEST)) == 2


@pytest.mark.parametrize(
    ("api_host", "flag", "when"),
    [("192.0.2.1", "", "early"), ("192.0.2.1", "--no-client-test", "late"), ("127.0.0.1", "", "late")],
)
async def test_this_machine_asks_early_only_on_the_lan_of_the_api_server(api_host, flag, when, begin):
    early, _ = begin(Cluster(api_host), f"why web {flag}")
    assert (await address_query.resolve("lo", WEB, early)).macs == (when,)


def test_no_work_starts_after_the_subcommand_has_done_it_and_no_result_outlives_the_first_round():
    early = EarlyResults()
    assert early.take("taken", lambda: "own") == "own"
    with pytest.raises(CancelledError):
        early.start("taken", pytest.fail)
    early.start("unused", lambda: "old").result()
    early.close()
    assert early.take("unused", lambda: "new") == "new"
    with pytest.raises(CancelledError):
        early.start("late", pytest.fail)


def test_the_first_requests_wait_for_no_slow_import():
    program = "import sys, crier_cli.common.dispatch, crier_cli.common.head_start; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    slow = {"trio", "rich", "speaker", "crier.diagnosis", "crier.inspect.speaker_documents"}
    assert slow.isdisjoint(modules.stdout.split())
