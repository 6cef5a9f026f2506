"""Tests that a fork returns its result as JSON through a pipe, and changes nothing in its parent."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from crier.ops.forks import call_in_fork


def test_the_function_runs_in_another_process() -> None:
    calls = []

    def compute():
        calls.append(os.getpid())
        return calls

    (pid,) = call_in_fork(compute)
    assert pid != os.getpid()
    assert calls == []


def test_a_thread_gets_a_result_that_is_larger_than_a_pipe() -> None:
    with ThreadPoolExecutor() as pool:
        assert pool.submit(call_in_fork, lambda: "é" * 200_000).result() == "é" * 200_000


@pytest.mark.parametrize("function", [lambda: 1 / 0, object], ids=["raises", "no JSON"])
def test_a_failure_is_an_oserror_and_leaves_no_file_open(function) -> None:
    before = os.listdir("/proc/self/fd")
    with pytest.raises(OSError, match="status 1"):
        call_in_fork(function)
    assert os.listdir("/proc/self/fd") == before
