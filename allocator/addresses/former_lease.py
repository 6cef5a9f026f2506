"""Stores in a Lease which addresses are reserved for the Services that lost them, for the next controller.

For example, the Service `web` is deleted and created again, and the controller restarts in between.  The new
controller reads the Lease at its start, and gives `web` its old address.  The Lease is only storage, and has
no holder.  Its reservations are not protected.  An expired one counts only while its Service exists.

A new controller learns all other addresses from the Services' statuses.  If another load balancer keeps
overwriting a status, Crier's address is missing there, so the Lease has that address, too.

A Service that has lost its addresses together with their pool has them in an annotation (`former.py`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from heapq import nlargest
from typing import Any, Final

import trio

from allocator.addresses.former import ANNOTATION, format_former, parse_former
from allocator.addresses.reservations import Reservation, State
from crier.kube.client import Api
from crier.kube.errors import AlreadyExists, ApiError, Conflict, Forbidden, NotFound
from crier.kube.model.errors import DecodeError
from crier.kube.model.wire import decode_meta
from crier.kube.resources import LEASES
from crier.kube.retry import read_with_retries
from crier.ops import logs
from crier.ops.pacing import Wakeup, backoff_seconds

log = logs.get(__name__)

NAME: Final = "crier-former-addresses"
MAX_STORED: Final = 1000
"""Largest number of reservations in the Lease.  Its annotations may have 256 KiB."""
INTERVAL: Final = 1.0
"""Seconds between two writes, so that many deletions cause few writes."""


class FormerAddressesLease:
    """Reads and writes the Lease that reserves the former addresses of Services."""

    def __init__(self, api: Api, namespace: str) -> None:
        self._api = api
        self._namespace = namespace
        self._version = ""
        """The Lease's resourceVersion; "" if there is no Lease."""
        self._stored = ""
        """The text of the reservations in the Lease, as it was last read or written."""

    async def read(self) -> tuple[Reservation, ...]:
        """Return the reservations that the last controller has stored.  Wait until the API responds."""
        try:
            await read_with_retries(self._read, "former_addresses_not_read")
        except (Forbidden, DecodeError) as problem:
            log.warning("former_addresses_not_read", error=problem)
        return tuple(decode(self._stored))

    async def run(self, changed: Wakeup, find: Callable[[], Awaitable[Iterable[Reservation]]]) -> None:
        """Store the reservations that `find` returns, whenever `changed` is set.  Never returns."""
        failures = 0
        while True:
            await changed.wait()
            text = encode(await find())
            if text == self._stored:
                continue
            try:
                await self._write(text)
                failures = 0
            except ApiError as problem:
                failures += 1
                log.warning("former_addresses_not_stored", error=problem, attempt=failures)
                changed.set()
            await trio.sleep(INTERVAL + backoff_seconds(failures))

    async def _read(self) -> None:
        try:
            meta = decode_meta(await self._api.get(LEASES, NAME, namespace=self._namespace))
        except NotFound:
            self._version = self._stored = ""
        else:
            self._version = meta.resource_version or ""
            self._stored = (meta.annotations or {}).get(ANNOTATION, "")

    async def _write(self, text: str) -> None:
        """Create or replace the Lease.  If another client was faster, read its version, and raise."""
        metadata = {"name": NAME, "namespace": self._namespace, "annotations": {ANNOTATION: text}}
        body: dict[str, Any] = {"metadata": metadata, "spec": {}}
        try:
            if self._version:
                body["metadata"] = {**metadata, "resourceVersion": self._version}
                response = await self._api.replace(LEASES, NAME, body, namespace=self._namespace)
            else:
                response = await self._api.create(LEASES, body, namespace=self._namespace)
            self._version, self._stored = decode_meta(response).resource_version or "", text
        except AlreadyExists, Conflict, NotFound:
            await self._read()
            raise


async def read_reservations(api: Api, namespace: str) -> tuple[Reservation, ...]:
    """Return the reservations for the command `crier`, whose role may only list Leases.  Raises ApiError."""
    with suppress(Forbidden, DecodeError):
        pages = api.list_pages(LEASES, namespace=namespace, field_selector=f"metadata.name={NAME}")
        for meta in [decode_meta(bytes(item)) async for page in pages for item in page.items]:
            return tuple(decode((meta.annotations or {}).get(ANNOTATION, "")))
    return ()


def encode(reservations: Iterable[Reservation]) -> str:
    """Return a text such as `default/web=192.0.2.7 until 2026-12-24T18:00:00+00:00;default/db=...`."""
    newest = nlargest(MAX_STORED, reservations, key=lambda each: (each.until, each.service))
    return ";".join(f"{each.service}={format_former(each.addresses, each.until)}" for each in newest)


def decode(text: str) -> Iterator[Reservation]:
    """Yield the reservations in a text, without those that are invalid."""
    for entry in text.split(";", MAX_STORED)[:MAX_STORED]:
        service, _, former = entry.partition("=")
        try:
            addresses, until = parse_former(former)
        except ValueError:
            continue
        yield Reservation(service, addresses, until, State.REMEMBERED)
