"""Runs `crier` and the status page on a LAN with real speakers, and a client that counts lost probes.

`open_lab` starts three nodes and a client in network namespaces.  `lab.prober` is the client, and
`lab.runner.steady()` waits until the VIPs are stable and returns their owners, as the client sees them.
`crier` exits with 0 if all is well, 1 for a problem, and 6 if a pod did not answer.  `eventually()` repeats a
block until its assertions hold.  `lan.enter(host)` is the command prefix to run a program on that host.
"""

from __future__ import annotations

import io
import json
import os
import re
import struct
import subprocess
import sys
import time
import zlib
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any, Final

import pytest
import trio

from crier_cli.main import main
from tests.allocator.features.page.browser import BROWSER
from tests.e2e.probed_cluster import Lab, lost_nothing, open_lab, until_moved
from tests.tools.other_systems import SYSTEMS, python_on
from tests.tools.waiting import eventually

pytestmark = pytest.mark.system
UNTESTED = "Not tested without --reach-application: whether its UDP ports are open now."
WORKS = f"It works from this machine, and clients got replies in the last minute. {UNTESTED}"
"""The conclusion of `crier why` on the client.  The clients that got replies are `lab.prober`."""
WORKS_FOR_CLIENTS = f"It works: clients got replies in the last minute. {UNTESTED}"
CRIER: Final = Path(sys.executable).parent / "crier"
COMMAND_SECONDS: Final = 180.0
PAGE: Final = "http://127.0.0.1:17472/"  # the controller's status page on its host; on a node, the speaker


async def run(*command: str, **environment: str) -> subprocess.CompletedProcess[bytes]:
    with trio.fail_after(COMMAND_SECONDS):
        return await trio.run_process(
            command, capture_stdout=True, capture_stderr=True, check=False, env={**os.environ, **environment}
        )


async def crier(lab: Lab, *arguments: str, status: int | None = 0) -> dict[str, Any]:
    """Run `crier` in this process, which is faster.  Check its exit `status`, and return its JSON."""

    def call() -> tuple[int, str, str]:
        out, err = io.StringIO(), io.StringIO()
        with redirect_stdout(out), redirect_stderr(err):
            ended = main([*arguments, "--json", "--kubeconfig", str(lab.cluster.kubeconfig)])
        return ended, out.getvalue(), err.getvalue()

    ended, said, complaint = await trio.to_thread.run_sync(call)
    assert ended in ((0, 1, 6) if status is None else (status,)), said + complaint
    document: dict[str, Any] = json.loads(said)
    return document


@pytest.mark.alone
async def test_a_drain_loses_no_packet() -> None:
    async with open_lab(services="web,voice,web6", quiet=False) as lab:  # probes at the full rate
        victim = next(iter((await lab.prober.state()).values())).owners[0]
        assert await _drain_and_undrain(lab, victim) == {}, f"{victim} was drained"


async def test_crier_and_the_page_show_the_real_owners() -> None:
    async with open_lab(services="web,voice,web6") as lab:
        owners = {address: vip.owners[0] for address, vip in (await lab.runner.steady()).vips.items()}
        victim = next(iter(owners.values()))
        async for attempt in eventually():
            with attempt:
                await _check_healthy(lab, owners)
        lab.cluster.power_off(victim)
        async for attempt in eventually():
            with attempt:
                # the exit status is 6 until gossip declares the node dead, then 1
                found = await crier(lab, "status", status=None)
                assert victim not in {vip["owner"] for vip in found["vips"]}
                assert {node["name"] for node in found["nodes"] if not node["responding"]} == {victim}
                assert any(victim in each["about"] + each["text"] for each in found["problems"])
        await _check_page(lab, victim)


async def _check_healthy(lab: Lab, owners: dict[str, str]) -> None:
    """Check that `status`, `why` and `doctor` find no fault, and name the owners that the client sees."""
    summary = await crier(lab, "status", status=None)
    assert {vip["address"]: vip["owner"] for vip in summary["vips"]} == owners
    assert {vip["address"]: list(vip["answering"]) for vip in summary["vips"]} == {
        address: [owner] for address, owner in owners.items()
    }
    # Ignore a conflict whose note begins with a node's MAC address: a speaker may not know that address yet.
    macs = [host.mac for host in lab.cluster.lan.nodes.values()]
    unhealthy = [
        vip for vip in summary["vips"] if vip["health"] != "ok" and vip["note"].split()[0] not in macs
    ]
    assert unhealthy == []
    # Both other speakers reach each node.
    assert all(node["reachable_for"] == node["asked"] == 2 for node in summary["nodes"])
    why = await crier(lab, "why", "web", status=None)
    broken = {link["step"] for link in why["steps"] if link["state"] == "fail"}
    assert not broken & {"service", "allocation", "endpoints", "layer 2", "gossip"}
    assert [node["rank"] for node in why["nodes"]] == [1, 2, 3]  # all three are candidates
    inside = [*lab.cluster.lan.enter("client").split(), str(CRIER)]
    kubeconfig = str(lab.cluster.run.directory / "kubeconfig-nodes")  # for hosts inside the lab
    answered = await run(*inside, "why", "web", "--json", "--lan", "eth0", KUBECONFIG=kubeconfig)
    (answer,) = json.loads(answered.stdout)["answers"]
    assert json.loads(answered.stdout)["conclusion"] == WORKS
    # `why` ran outside the lab, where the tests set CRIER_NO_CLIENT_TEST, so it made no connection itself.
    assert why["conclusion"] == WORKS_FOR_CLIENTS
    assert answer["macs"] == [lab.cluster.lan.nodes[owners[answer["address"]]].mac]
    await _check_own_test(inside, kubeconfig, owners)
    fetch = "import sys, urllib.request as u; print(u.urlopen(sys.argv[1]).read().decode())"
    # Ask a speaker, without a token, to send test SYNs to node-2.  Their results would be in `over_lan`.
    address = f"{PAGE}why?service=default/web&to=node-2"
    unsigned = await run(*lab.cluster.lan.enter("node-1").split(), sys.executable, "-c", fetch, address)
    assert {"services", "over_lan"} & json.loads(unsigned.stdout).keys() == {"services"}, "SYNs need a token"
    checks = (await crier(lab, "doctor", status=None))["checks"]
    assert [check for check in checks if check["state"] == "fail"] == []
    assert {"gossip-udp", "routes", "clock"} <= {check["name"] for check in checks if check["state"] == "ok"}


async def _check_own_test(inside: list[str], kubeconfig: str, owners: dict[str, str]) -> None:
    """Run `crier why` on the lab's client without a flag, with and without the right to send frames."""
    # Only while CRIER_NO_CLIENT_TEST is empty does `crier why` connect from its own machine.
    environment = {"KUBECONFIG": kubeconfig, "CRIER_NO_CLIENT_TEST": ""}
    for system in SYSTEMS:
        command = [*inside[:-1], *python_on(system, "from crier_cli.main import main; main()")]
        found = json.loads((await run(*command, "why", "web", "--json", **environment)).stdout)
        assert found["conclusion"] == WORKS_FOR_CLIENTS
        assert not any(row["this_machine"] for row in found["ports"])
        assert any("need Linux" in each for each in found["untested"])
    for service in ("web", "web6"):
        found = json.loads((await run(*inside, "why", service, "--json", **environment)).stdout)
        (answer,) = found["answers"]
        assert answer["nodes"] == [owners[answer["address"]]]
        assert found["conclusion"] == WORKS
    *enter, program = inside
    unprivileged = await run(
        *enter, "setpriv", "--bounding-set=-net_raw,-net_admin", program, "why", "web", **environment
    )
    lines = unprivileged.stdout.decode().splitlines()
    assert " ".join(lines[:2]).replace(" - ", " ") == WORKS
    assert len(lines) <= 10  # a healthy Service gets a short report


async def _drain_and_undrain(lab: Lab, victim: str) -> dict[str, int]:
    """Drain a node, undrain it, and spread the VIPs evenly again.

    Return the lost probes by address, except those that a slow backend explains.
    """
    owners = {address: vip.owners[0] for address, vip in (await lab.runner.steady()).vips.items()}
    owned = {address for address, owner in owners.items() if owner == victim}
    since = time.monotonic()
    simulated = await crier(lab, "simulate", "drain", victim)
    drained = await crier(lab, "drain", victim)
    assert drained["complete"]
    assert {address for move in drained["moved"] for address in move["addresses"]} == owned
    expected = {address: shift["after"] for shift in simulated["shifts"] for address in shift["addresses"]}
    for move in drained["moved"]:
        assert move["after"] == expected[move["addresses"][0]] != victim
    await until_moved(lab, victim)  # the client sees no VIP there
    again = await crier(lab, "drain", victim)
    assert (again["complete"], again["moved"]) == (True, [])

    undrained = await crier(lab, "undrain", victim)
    assert undrained["complete"]
    planned = await crier(lab, "rebalance", "--dry-run")
    rebalanced = await crier(lab, "rebalance")
    assert rebalanced["complete"]
    assert {move["after"] for move in rebalanced["moved"]} == {move["after"] for move in planned["planned"]}
    after = [vip.owners for vip in (await lab.runner.steady()).vips.values()]
    assert sorted(after) == sorted((owner,) for owner in owners.values()), "each node has as many as before"
    records, late = await lab.prober.result(since, time.monotonic())  # `late`: delays of client and backend
    (line,) = [node for node in (await crier(lab, "status", status=None))["nodes"] if node["name"] == victim]
    assert (line["draining"], line["excluded"]) == ([], False)  # the drain's annotation and label are gone
    return {
        address: record.probes.lost for address, record in records.items() if not lost_nothing(record, late)
    }


async def _check_page(lab: Lab, victim: str) -> None:
    """Check in a browser that the status page shows the dead node and all VIPs, without an error."""
    directory = lab.cluster.run.directory
    enter = lab.cluster.lan.enter("control-plane").split()
    browser = [*enter, *BROWSER, f"--user-data-dir={directory}/browser"]
    async for attempt in eventually():  # on a busy machine, the first answers may take too long
        with attempt:
            # a virtual clock, so that the page has reloaded twice
            dump = await run(*browser, "--virtual-time-budget=7000", "--dump-dom", PAGE)
            text = dump.stdout.decode()
            assert victim in text
    for address in await lab.prober.state():
        assert address in text
    assert re.search(r'data-head="Connections"[^>]*>\d', text), "the nodes that run have counted them"
    # The page shows an alert if a reload fails.  The console has script errors and violations of the CSP.
    assert 'role="alert"' not in text, "it could renew itself"
    complaints = [line for line in dump.stderr.decode().splitlines() if "CONSOLE" in line]
    assert complaints == [], "neither the policy nor the script has anything to say"
    picture = directory / "dark.png"
    await run(*browser, f"--screenshot={picture}", "--blink-settings=preferredColorScheme=0", PAGE)  # dark
    assert max(corner(picture.read_bytes())) < 50, "dark is dark"  # the background is nearly black


def corner(png: bytes) -> bytes:
    """Return the colour of the first pixel of a PNG image as red, green and blue."""
    data, at = b"", 8
    while at < len(png):
        (size,) = struct.unpack_from("!I", png, at)
        if png[at + 4 : at + 8] == b"IDAT":
            data += png[at + 8 : at + 8 + size]
        at += size + 12
    return zlib.decompress(data)[1:4]
