"""Runs the demo, and checks its report and that nothing is left afterwards.

`run_demo` asserts that `crier demo` succeeds and leaves nothing, and returns its report.  Without
`--services`, the default scenarios (`STORY`) have only the Service `web`, at 172.30.0.200, and others have
three.  Each strikes one `node`, while a client sends UDP probes and HTTP requests, and keeps 100 connections
open.  `from` and `to` are a VIP's owners before and after.  `left_of` lists a run's remaining namespaces and
files, and those of the given processes that still run.  `sweep` removes the remains of all ended runs.

"stop" and "kill" end the node's speaker, "update" restarts all speakers, "hiccup" cuts the node off for 1 s,
and "return" boots it after "power-off".  `afterwards` has the results of undoing a fault; `vips` lists both.
"""

from __future__ import annotations

import json
import os
import pty
import re
import signal
import subprocess
import termios
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from lab.demo.report import SCENARIOS, STORY
from lab.host import run_directory
from tests.e2e.lab import CRIER, DEMO_SECONDS, demo, left_of, read_until, run_demo, run_of, sweep, vips
from tests.tools.extended import extended
from tests.tools.waiting import PATIENCE, eventually

pytestmark = pytest.mark.system


def _check(report: dict[str, Any], *, services: int) -> None:
    for scenario in report["scenarios"]:
        assert len(scenario["vips"]) == services
        for vip in vips(scenario):
            assert vip["recovered"], vip
            assert vip["owners_after"] == [vip["to"]], vip
            assert vip["probes_sent"] > 0
        struck = [vip for vip in scenario["vips"] if vip["from"] == scenario["node"]]
        if scenario["name"] == "return":
            for vip in scenario["vips"]:
                assert vip["to"] == vip["from"] != scenario["node"], "no VIP moves back"
            continue
        failed = [vip for vip in scenario["vips"] if vip["requests_failed_ms"] > 0]  # 0 if no request failed
        assert failed == [vip for vip in scenario["vips"] if vip["requests_lost"]]
        assert struck, "the node that was struck owned something"
        if scenario["name"] in ("stop", "kill", "update"):
            for vip in scenario["vips"]:
                assert vip["to"] == vip["from"], "a node that lives keeps its VIPs without its speaker"
                assert vip["connections_reset"] == 0, vip
            continue
        if scenario["name"] == "hiccup":
            continue  # the VIPs need not move: on a busy machine, the node is back before others miss it
        for vip in scenario["vips"]:
            assert vip["to"] != scenario["node"]
            assert vip in struck or vip["to"] == vip["from"], "who was not struck keeps what it has"
        for vip in struck:
            assert vip["gratuitous_ms"] is not None, "the successor announced itself"


@pytest.mark.long
def test_vips_leave_a_node_that_stops_forwarding(tmp_path: Path) -> None:
    _check(run_demo(tmp_path, "--scenario", "no-forwarding"), services=2)


@pytest.mark.long
def test_all_scenarios_on_three_nodes(tmp_path: Path) -> None:
    report = run_demo(tmp_path, "--scenario", "all")
    assert report["nodes"] == 3
    assert [scenario["name"] for scenario in report["scenarios"]] == list(SCENARIOS)
    _check(report, services=3)
    undone = {scenario["name"] for scenario in report["scenarios"] if scenario["afterwards"] is not None}
    assert undone == {"stop", "kill", "drain", "partition"}
    picture = ElementTree.parse(tmp_path / "timeline.svg")
    assert len(list(picture.iter("{http://www.w3.org/2000/svg}rect"))) > 20


def test_the_default_scenarios_reset_connections_only_at_the_power_off(tmp_path: Path) -> None:
    report = run_demo(tmp_path, "--record", str(tmp_path / "demo.svg"))
    assert [scenario["name"] for scenario in report["scenarios"]] == list(STORY)
    _check(report, services=1)
    first, *others = (vip["connections_reset"] for each in report["scenarios"] for vip in vips(each))
    assert first == 100  # the power-off; that node had their conntrack entries
    assert set(others) == {0}
    assert "1 A node lost power:" in ElementTree.parse(tmp_path / "demo.svg").getroot().itertext()


def test_without_privileges_it_fails_over_in_a_user_namespace(tmp_path):
    unprivileged = "setpriv", "--bounding-set=-sys_admin,-net_admin", "--inh-caps=-all"
    command = *unprivileged, CRIER, "demo", "--scenario=power-off", "--services=web", "--report-dir", tmp_path
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "`sudo make demo` adds BPF" in done.stdout


@pytest.mark.long
def test_a_server_outside_sees_the_address_while_the_owner_fails(tmp_path: Path) -> None:
    (scenario,) = run_demo(tmp_path, "--scenario", "egress", "--services", "web")["scenarios"]
    off, back = scenario["outgoing"], scenario["afterwards"]["outgoing"]
    assert off["sources"] == back["sources"] == {"172.30.0.200": 100}
    assert off["connections_reset"] in (33, 34)  # those of the pod on the dead node, one of three
    assert (back["connections_open"], back["connections_reset"]) == (100, 0)


@pytest.mark.alone  # two clusters with real-time priority leave no CPU time to other tests
@pytest.mark.long
def test_the_comparison_runs_the_same_scenarios_with_metallb(tmp_path: Path) -> None:
    report = run_demo(tmp_path, "--compare=metallb", "--services=web", "--scenario=power-off,return,drain")
    theirs = json.loads((tmp_path / "metallb/report.json").read_text(encoding="utf-8"))
    assert theirs["problems"] == []
    assert [each["name"] for each in theirs["scenarios"]] == [each["name"] for each in report["scenarios"]]
    off, back, drain = theirs["scenarios"]
    assert off["node"] not in {vip["to"] for vip in off["vips"]}
    assert off["node"] in {vip["to"] for vip in back["vips"]}, "MetalLB moves a VIP back"
    assert drain["node"] not in {vip["to"] for vip in drain["vips"]}


@pytest.mark.long
def test_keys_cause_faults_in_a_terminal(tmp_path: Path) -> None:
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, 80))
    modes = termios.tcgetattr(theirs)
    os.set_blocking(ours, False)
    output = bytearray()

    def press(keys: bytes, expected: str) -> re.Match[str]:
        output.clear()
        os.write(ours, keys)
        for attempt in eventually(patience=DEMO_SECONDS):
            with attempt:
                with suppress(BlockingIOError):
                    while True:
                        output.extend(os.read(ours, 65536))
                found = re.search(
                    expected, re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", output.decode(errors="replace"))
                )
                assert found, output[-2000:].decode(errors="replace")
        assert found
        return found

    command = [str(CRIER), "demo", "--interactive", "--report-dir", str(tmp_path)]
    environment = {**os.environ, "TERM": "xterm-256color", "COLUMNS": "80", "LINES": "24"}
    process = subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment)
    try:
        run = run_of(process)
        node, port = press(b"", r"> (node-\d)[^>]*Status page: http://127.0.0.1:(\d+)/").groups()
        with closing(HTTPConnection("127.0.0.1", int(port), timeout=PATIENCE)) as browser:
            browser.request("GET", "/")
            assert b"172.30.0.200" in browser.getresponse().read()
        # A digit or an arrow selects a node.  b: bring back, p: power off, d: cordon, k: kill, c: cut.
        press(b"b", f"{node} has no fault")
        press(b"p", f"{node}  no power.*(?s:.*)gratuitous ARP: 172.30.0.200")
        press(b"b", rf"{node} boots +\d")
        press(b"1d", r"node-1 is cordoned +\d")
        press(b"\x1b[Bk", r"speaker on node-2 +\d")
        press(b"3c", "node-3 is the last healthy node")  # refused: the other two still have their faults
        press(b"q", "failover.pcap")
        assert process.wait(PATIENCE) == 0
        assert termios.tcgetattr(theirs) == modes
        assert left_of(run) == []
    finally:
        process.kill()
        process.wait(PATIENCE)
        os.close(ours)
        os.close(theirs)
        sweep()


@pytest.mark.long
def test_ten_nodes(tmp_path: Path) -> None:
    report = run_demo(tmp_path, "--nodes", "10", "--scenario", "power-off,return", "--seed", "5")
    assert report["nodes"] == 10
    _check(report, services=3)


@pytest.mark.long
def test_two_nodes_another_port_and_only_ipv6(tmp_path: Path) -> None:
    arguments = "--nodes=2", "--gossip-port=17946", "--services=web6", "--scenario=kill,power-off"
    report = run_demo(tmp_path, *arguments)
    assert report["settings"]["gossip_port"] == 17946
    _check(report, services=1)


@pytest.mark.parametrize(
    ("router", "services", "name", "flags"),
    [("frr", "web,web6", "power-off", ()), ("bird", "dual", "partition", ("--no-bfd",))],
)
@pytest.mark.long
def test_behind_a_router(
    tmp_path: Path, router: str, services: str, name: str, flags: tuple[str, ...]
) -> None:
    report = run_demo(tmp_path, "--bgp", router, *flags, "--services", services, "--scenario", name)
    assert report["settings"]["router"] == router
    (scenario,) = report["scenarios"]
    assert scenario["name"] == name
    for vip in vips(scenario):
        assert vip["recovered"], vip
        assert vip["owners_after"] == [vip["to"]], vip
        assert (vip["arp_gap_ms"], vip["two_owners_ms"], vip["gratuitous_ms"]) == (None, None, None)
    # Behind a router, no ARP is measured, and `from` and `to` are the nodes that served the client's flow.
    assert any(vip["from"] == scenario["node"] for vip in scenario["vips"]), "it had a flow"
    assert scenario["node"] not in {vip["to"] for vip in scenario["vips"]}


@pytest.mark.parametrize("moment", ["a LAN of", "the Kubernetes API", "speakers on", extended("kill -9")])
def test_an_interrupted_demo_leaves_nothing(tmp_path: Path, moment: str) -> None:
    with demo(tmp_path, "--nodes", "2", "--scenario", "kill", "--services", "web") as process:
        run = run_of(process)
        read_until(process, moment)  # reads the output up to these words
        processes = run.processes()
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=DEMO_SECONDS)
        assert process.returncode == 130
        assert left_of(run, processes) == []


@pytest.mark.long
def test_a_killed_demo_is_cleaned_up_by_the_next(tmp_path: Path) -> None:
    with demo(tmp_path, "--nodes", "2", "--scenario", "kill", "--services", "web") as process:
        run = run_of(process)
        read_until(process, "steady")
        processes = run.processes()
        assert len(processes) > 8, "the API, the controller, the client, and three on each node"
        before = left_of(run)
        assert len(run.namespaces()) == 5  # switch, client, control plane and two nodes
        sweep()
        assert left_of(run) == before, "a living run is not touched"
        assert len(left_of(run, processes)) > len(before) + 8  # nor are its processes
        with run_directory._locked(run_directory.BASE):  # so that no other test's lab removes the remains
            process.kill()
            process.communicate(timeout=DEMO_SECONDS)
            assert len(run.namespaces()) == 5, "the killed demo could not remove them"
        sweep()
        assert left_of(run, processes) == []


@pytest.mark.long
def test_a_kept_lan_works_until_it_is_removed(tmp_path: Path) -> None:
    with demo(tmp_path, "--nodes", "2", "--scenario", "kill", "--services", "web", "--keep") as process:
        run = run_of(process)
        said, _ = process.communicate(timeout=DEMO_SECONDS)
        assert process.returncode == 0, said
        run_id = re.findall(r"crier demo --remove ([0-9a-f]{6})", said)[-1]
        try:
            sweep()
            (enter,) = re.findall(r"  (nsenter \S+-client) bash", said)
            (kubeconfig,) = re.findall(r"export KUBECONFIG=(\S+)", said)
            services = _output("kubectl", "--kubeconfig", kubeconfig, "get", "services", "-o", "name")
            assert services.split() == ["service/kubernetes", "service/web"]
            answer = _output(*enter.split(), "arping", "-C", "1", "-w", "30", "-I", "eth0", "172.30.0.200")
            assert "from 02:c7:1e:07:00:0" in answer  # the start of a node's MAC address
        finally:
            _output(CRIER, "demo", "--remove", run_id)
        assert left_of(run) == []


def _output(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=DEMO_SECONDS).stdout
