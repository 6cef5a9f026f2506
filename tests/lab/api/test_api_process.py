"""Tests the lab's imitation of kube-apiserver as a process: start, readiness, sockets and end."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from lab.api import start_api_process
from lab.api.listen import ListenError, parse_endpoint
from lab.api.process import ApiStartError
from lab.host import run_directory
from tests.tools.waiting import PATIENCE

COMMAND = (sys.executable, "-m", "lab.api")
MAPS = "/api/v1/namespaces/default/configmaps"


def get(url: str, path: str, **headers: str) -> tuple[int, bytes]:
    address = url.removeprefix("http://")
    connection = http.client.HTTPConnection(address, timeout=PATIENCE)
    try:
        connection.request("GET", path, headers=headers)
        reply = connection.getresponse()
        return reply.status, reply.read()
    finally:
        connection.close()


@pytest.mark.system
def test_the_process_prints_its_addresses() -> None:
    process = subprocess.Popen(
        [*COMMAND, "--listen", "127.0.0.1:0", "--listen", "[::1]:0"], stdout=subprocess.PIPE
    )
    try:
        assert process.stdout is not None
        four, six = json.loads(process.stdout.readline())["listening"]
        assert get(four, "/healthz") == (200, b"ok")
        assert get(six, "/readyz") == (200, b"ok")
    finally:
        process.terminate()
        assert process.wait(PATIENCE) == 0
        if process.stdout:
            process.stdout.close()


@pytest.mark.system
def test_sigterm_ends_the_process_with_open_watches() -> None:
    with start_api_process() as api, contextlib.ExitStack() as open_connections:  # on 127.0.0.1
        address = api.url.removeprefix("http://")
        for _ in range(5):
            connection = http.client.HTTPConnection(address, timeout=PATIENCE)
            open_connections.callback(connection.close)
            connection.request("GET", f"{MAPS}?watch=true")
            open_connections.enter_context(connection.getresponse())
        api.process.send_signal(signal.SIGTERM)
        assert api.process.wait(PATIENCE) == 0


@pytest.mark.system
def test_the_process_ends_with_its_parent() -> None:
    """A parent that was killed cannot end its children, so the kernel must do it."""
    code = (
        "import subprocess, sys, os, time\n"
        "p = subprocess.Popen([sys.executable, '-m', 'lab.api', '--parent-pid', str(os.getpid())],\n"
        "                     stdout=subprocess.PIPE)\n"
        "print(p.stdout.readline().decode().strip(), flush=True)\n"
        "time.sleep(60)\n"
    )
    parent = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE)
    assert parent.stdout is not None
    with parent.stdout:
        (url,) = json.loads(parent.stdout.readline())["listening"]
        watching = http.client.HTTPConnection(url.removeprefix("http://"), timeout=PATIENCE)
        watching.request("GET", f"{MAPS}?watch=true")
        stream = watching.getresponse()
        parent.kill()
        parent.wait()
        # The stream closes when the server exits.  If it lives on, `read` raises a timeout.
        with stream, contextlib.suppress(http.client.IncompleteRead, ConnectionResetError):
            assert stream.read() == b""
        watching.close()


@pytest.mark.system
def test_the_kubeconfig_is_private_and_names_the_server() -> None:
    with start_api_process() as api:
        assert api.kubeconfig.stat().st_mode & 0o777 == 0o600
        config = json.loads(api.kubeconfig.read_text())
        assert config["clusters"][0]["cluster"]["server"] == api.url


@pytest.mark.system
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--listen", "nonsense"], "'nonsense' is not HOST:PORT"),
        (["--listen", "203.0.113.1:0"], "203.0.113.1:0: "),  # not an address of this machine
        (["--listen-netns", "/run/netns/none-such=127.0.0.1:0"], "/run/netns/none-such: No such file"),
    ],
)
def test_wrong_arguments_are_reported_in_the_last_line(arguments: list[str], message: str) -> None:
    done = subprocess.run([*COMMAND, *arguments], capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 2
    assert message in done.stderr.splitlines()[-1]


@pytest.mark.system
def test_a_failed_start_has_a_reason() -> None:
    with pytest.raises(ApiStartError, match="--seed"), start_api_process("--seed", "many"):  # takes an int
        pass


@pytest.mark.parametrize("text", ["", "host", ":1", "h:", "h:x", "h:70000", "h:-1"])
def test_invalid_endpoints(text: str) -> None:
    with pytest.raises(ListenError):
        parse_endpoint(text)


def test_endpoints() -> None:
    assert parse_endpoint("10.0.0.1:6443") == ("10.0.0.1", 6443)
    assert parse_endpoint("[fd00::1]:0") == ("fd00::1", 0)


@pytest.fixture
def netns() -> Iterator[Path]:
    with run_directory.create() as run:  # deletes the namespace at the end
        name = run.netns("api")  # only a unique name
        subprocess.run(["ip", "netns", "add", name], check=True)
        subprocess.run(["ip", "-n", name, "link", "set", "lo", "up"], check=True)
        subprocess.run(["ip", "-n", name, "address", "add", "192.0.2.1/32", "dev", "lo"], check=True)
        yield Path("/run/netns") / name


@pytest.mark.netns
@pytest.mark.system
def test_one_process_serves_a_namespace_and_loopback(netns: Path) -> None:
    with start_api_process("--listen-netns", f"{netns}=192.0.2.1:0") as api:
        here, there = api.urls  # on 127.0.0.1, which is the default, and in the namespace
        assert get(here, "/healthz") == (200, b"ok")
        fetch = f"import urllib.request as u; print(u.urlopen('{there}/healthz', timeout=30).read().decode())"
        seen = subprocess.run(
            ["ip", "netns", "exec", netns.name, sys.executable, "-c", fetch],
            capture_output=True, text=True, timeout=PATIENCE,
            env={"PATH": os.environ["PATH"], "no_proxy": "*"},
        )  # fmt: skip
        assert seen.stdout.strip() == "ok", seen.stderr
