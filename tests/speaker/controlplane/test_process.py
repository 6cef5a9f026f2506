"""Tests the speaker's control plane, a process that watches Kubernetes.  The test plays its parent, the data
plane, which sends `Hello` on a socket.  Having read the cluster, the child sends the VIPs (`DesiredState`).
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from lab.api.process import start_api_process
from speaker.ipc import messages
from speaker.ipc.messages import DesiredState, Hello
from tests.tools.places import free_port
from tests.tools.waiting import PATIENCE

ENVIRON = {
    "METALLB_NODE_NAME": "iris1",
    "METALLB_POD_NAME": "speaker-iris1",
    "METALLB_NAMESPACE": "metallb-system",
    "METALLB_ML_BIND_ADDR": "192.0.2.1",
    "METALLB_ML_LABELS": "app=metallb",
}
# The fields: protocol, node, generation of the desired state, gossip enabled, number of starts.
HELLO = Hello(messages.PROTOCOL, "iris1", 3, True, 1)


class ControlPlane:
    def __init__(self, process: subprocess.Popen[str], dataplane: socket.socket) -> None:
        self.process = process
        self.dataplane = dataplane

    def receive(self) -> messages.ControlPlaneMessage | messages.DataPlaneMessage:
        header = self._take(messages.HEADER)
        return messages.decode(self._take(messages.frame_length(header)))

    def _take(self, size: int) -> bytes:
        taken = b""
        while len(taken) < size:
            part = self.dataplane.recv(size - len(taken))
            assert part, "the control plane went away"
            taken += part
        return taken

    def wait_for_exit(self) -> tuple[int, list[dict[str, object]], str]:
        """Wait for the end of the process.  Return its exit status, log lines and standard error."""
        output, errors = self.process.communicate(timeout=PATIENCE)
        return self.process.returncode, [json.loads(line) for line in output.splitlines()], errors


@contextmanager
def controlplane(kubeconfig: Path | None, **environ: str) -> Iterator[ControlPlane]:
    ours, theirs = socket.socketpair()
    ours.settimeout(PATIENCE)
    with ours, theirs:
        process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "speaker.controlplane",
                f"--health-probe-port={free_port()}",
                f"--port={free_port()}",
            ],
            env={
                "PATH": os.environ["PATH"],
                "HOME": "/nonexistent",
                "CRIER_DATAPLANE_FD": str(theirs.fileno()),
                **({"KUBECONFIG": str(kubeconfig)} if kubeconfig else {}),
                **ENVIRON,
                **environ,
            },
            pass_fds=[theirs.fileno()],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        theirs.close()
        try:
            yield ControlPlane(process, ours)
        finally:
            if process.poll() is None:
                process.kill()
            process.communicate()


@contextmanager
def working_controlplane() -> Iterator[ControlPlane]:
    with start_api_process("--metallb-crds") as api, controlplane(api.kubeconfig) as child:
        child.dataplane.sendall(messages.encode(HELLO))
        while not isinstance(child.receive(), DesiredState):
            pass
        yield child


def test_it_ends_when_the_dataplane_closes_the_socket() -> None:
    with working_controlplane() as child:
        child.dataplane.close()
        status, lines, errors = child.wait_for_exit()
    assert (status, errors) == (0, "")
    assert lines[-1]["event"] == "dataplane_gone"
    assert all({"ts", "level", "caller", "event"} <= line.keys() for line in lines)


def test_it_exits_with_0_on_sigterm_even_after_sigint_and_sigquit() -> None:
    """Ctrl-C reaches all processes of a terminal, so only the data plane's SIGTERM may stop the child."""
    with working_controlplane() as child:
        child.process.send_signal(signal.SIGINT)
        child.process.send_signal(signal.SIGQUIT)
        child.process.send_signal(signal.SIGTERM)
        assert child.wait_for_exit()[0] == 0


def test_it_ends_with_its_dataplane_even_if_the_api_does_not_reply(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        kubeconfig = tmp_path / "kubeconfig"
        server = f"http://127.0.0.1:{silent.getsockname()[1]}"
        kubeconfig.write_text(
            json.dumps(
                {
                    "apiVersion": "v1",
                    "kind": "Config",
                    "clusters": [{"name": "x", "cluster": {"server": server}}],
                    "users": [{"name": "x", "user": {}}],
                    "contexts": [{"name": "x", "context": {"cluster": "x", "user": "x"}}],
                    "current-context": "x",
                }
            )
        )
        with controlplane(kubeconfig) as child:
            child.dataplane.sendall(messages.encode(HELLO))
            silent.settimeout(PATIENCE)
            connection, _ = silent.accept()
            with connection:
                child.dataplane.close()
                assert child.wait_for_exit()[0] == 0


@pytest.mark.parametrize(
    ("environ", "message"),
    [
        (
            {"CRIER_DATAPLANE_FD": ""},
            "speaker.controlplane: CRIER_DATAPLANE_FD: not set; crier-speaker starts this program\n",
        ),
        (
            {"METALLB_NODE_NAME": ""},
            "crier-speaker: --node-name (or METALLB_NODE_NAME): required, and not given\n",
        ),
    ],
)
@pytest.mark.variants
def test_bad_settings_are_one_line_and_status_2(environ: dict[str, str], message: str) -> None:
    with controlplane(None, **environ) as child:
        status, lines, errors = child.wait_for_exit()
    assert (status, lines, errors) == (2, [], message)


@pytest.mark.parametrize(
    "data",
    [
        b"\xff" * 64,
        messages.encode(Hello(messages.PROTOCOL + 1, "iris1", 0, True, 1)),
        messages.encode(Hello(messages.PROTOCOL, "iris2", 0, True, 1)),
    ],
    ids=["noise", "another protocol", "another node"],
)
@pytest.mark.variants
def test_a_first_message_that_is_no_matching_hello_is_an_error(data: bytes) -> None:
    with controlplane(None) as child:
        child.dataplane.sendall(data)
        status, lines, errors = child.wait_for_exit()
    assert (status, errors) == (1, "")
    assert lines[-1]["event"] == "controlplane_failed"
    assert str(lines[-1]["error"]).startswith("MessageError: ")


def test_without_a_kubeconfig_it_reports_that_there_is_no_cluster() -> None:
    with controlplane(None) as child:
        child.dataplane.sendall(messages.encode(HELLO))
        status, lines, _ = child.wait_for_exit()
    assert status == 1
    assert str(lines[-1]["error"]).startswith("NoCluster: ")
