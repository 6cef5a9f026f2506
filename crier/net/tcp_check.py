"""Tries a TCP connection.  Several checks ask whether a port or a kernel answers."""

from __future__ import annotations

import os

import trio


def find_family(address: str) -> int:
    return trio.socket.AF_INET6 if ":" in address else trio.socket.AF_INET


async def connect(address: str, port: int, timeout: float) -> OSError | None:
    """Return None if a TCP port accepts a connection within `timeout` seconds, otherwise the error."""
    with trio.move_on_after(timeout):
        try:
            with trio.socket.socket(find_family(address)) as sock:
                await sock.connect((address, port))
        except OSError as problem:
            return problem
        return None
    return TimeoutError(f"no answer within {timeout:g} s")


def explain(problem: OSError | None) -> str:
    """Return the kernel's text for an error; "" for None."""
    if problem is None:
        return ""
    return os.strerror(problem.errno) if problem.errno else str(problem)  # trio adds the address
