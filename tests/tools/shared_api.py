"""Runs a real API server that several tests share, and removes the objects of earlier tests from it."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from typing import Final

import pytest
import trio

from crier.kube.client import Api
from lab.kube import Kube, KubePrograms, start_kube
from lab.kube.install import Accounts, install
from lab.rest import RestError

PATIENCE: Final = 60.0


@pytest.fixture(scope="package")
def real(kube_programs: KubePrograms) -> Iterator[tuple[Kube, Accounts]]:
    """A real API server with Crier's manifests, for all tests of the folder whose conftest.py imports it."""
    with start_kube(kube_programs) as kube:
        yield kube, install(kube)


def delete_all(kube: Kube, *collections: str) -> None:
    """Delete all objects of these kinds, except the API's own Service."""
    deadline = time.monotonic() + PATIENCE
    for path in collections:
        while True:
            try:
                query = "gracePeriodSeconds=0&fieldSelector=metadata.name!=kubernetes"
                kube.rest.request("DELETE", f"{path}?{query}")
                break
            except RestError as problem:
                if problem.status or time.monotonic() > deadline:
                    raise


async def at_rest(apis: Iterable[Api]) -> None:
    """Wait until the API server handles no request.

    It also carries out requests that a test has cancelled.  They must not disturb the next test.
    """
    with trio.fail_after(PATIENCE):
        while any(api._limiter.borrowed_tokens for api in apis):  # noqa: ASYNC110 - there is no event to wait for
            await trio.sleep(0.01)
