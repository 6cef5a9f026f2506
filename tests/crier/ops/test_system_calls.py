"""System calls that some builds of Python lack."""

from __future__ import annotations

import os
import signal
import subprocess

import pytest

from crier.ops import system_calls


@pytest.fixture(params=["with", "without"], autouse=True)
def python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run each test also as in a Python without these functions."""
    if request.param == "without":
        monkeypatch.delattr(os, "memfd_create", raising=False)
        monkeypatch.delattr(os, "pidfd_open", raising=False)
        monkeypatch.delattr(signal, "pidfd_send_signal", raising=False)


def test_a_file_in_memory() -> None:
    descriptor = system_calls.memory_file("tls")
    try:
        assert os.readlink(f"/proc/self/fd/{descriptor}").startswith("/memfd:tls")
        assert not os.get_inheritable(descriptor)
    finally:
        os.close(descriptor)


def test_a_signal_reaches_the_process_until_it_ends() -> None:
    with subprocess.Popen(["sleep", "60"]) as process:
        descriptor = system_calls.pidfd_open(process.pid)
        try:
            system_calls.pidfd_send_signal(descriptor, signal.SIGTERM)
            assert process.wait() == -signal.SIGTERM
            with pytest.raises(ProcessLookupError):
                system_calls.pidfd_send_signal(descriptor, signal.SIGTERM)
        finally:
            os.close(descriptor)
    with pytest.raises(ProcessLookupError):
        system_calls.pidfd_open(process.pid)
