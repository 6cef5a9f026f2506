"""Reads lists of API objects in pages that fit into memory, however large the objects are.

The API limits a page by the number of its objects, not by their size.  So if a page is too large, `Pager`
requests it again with fewer objects.  `watch.py` and `client.py` call it in their worker threads.
"""

from __future__ import annotations

from typing import Final

import msgspec

from crier.kube.errors import TooLarge, unavailable
from crier.kube.transport import Transport

PAGE: Final = 500
"""Largest number of objects in one page of a list."""
MAX_PAGE: Final = 4 * 1024 * 1024
"""Limit for the size of a page with several objects, in bytes. 500 usual objects have 1 or 2 MiB, but users
can create objects of 1.5 MiB."""
_SHRINK: Final = 8
"""If a page is too large, the number of objects is divided by this for the next attempt."""


class _ListMetaWire(msgspec.Struct, frozen=True, rename="camel"):
    resource_version: str = ""
    continue_: str | None = msgspec.field(default=None, name="continue")


class _ListWire(msgspec.Struct, frozen=True):
    metadata: _ListMetaWire
    items: tuple[msgspec.Raw, ...] | None = None


_LIST: Final = msgspec.json.Decoder(_ListWire)


class Page(msgspec.Struct, frozen=True):
    """One page of a list."""

    items: tuple[msgspec.Raw, ...]
    """The JSON of each object."""
    resource_version: str
    next_page: str
    """The `continue` token for the next page, or "" if this is the last one."""


def decode_page(data: bytes) -> Page:
    """Decode a response to a list request. Raises `Unavailable` if it is not a list."""
    try:
        page = _LIST.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as problem:
        raise unavailable(f"not a list: {problem}") from None
    return Page(page.items or (), page.metadata.resource_version, page.metadata.continue_ or "")


class Pager:
    """Fetches the pages of one list.  It requests fewer objects in a page if the objects are large."""

    def __init__(
        self,
        transport: Transport,
        path: str,
        *,
        timeout: float,
        label_selector: str = "",
        field_selector: str = "",
        limit: int = PAGE,
    ) -> None:
        """Prepare the list at `path`.  `limit` is the largest number of objects in a page."""
        self.path = path
        self.selection = {
            **({"labelSelector": label_selector} if label_selector else {}),
            **({"fieldSelector": field_selector} if field_selector else {}),
        }
        """The query parameters that select the objects."""
        self._transport = transport
        self._timeout = timeout
        # `_count` is the present page size.  It starts low: 500 Nodes or EndpointSlices are often too large.
        self._limit, self._count = limit, min(limit, PAGE // 4)

    def fetch_version(self) -> str:
        """Fetch the API's present resourceVersion. Blocks the thread. Raises ApiError."""
        query = {"limit": "1", **self.selection}
        data = self._transport.request("GET", self.path, query=query, timeout=self._timeout)
        return decode_page(data).resource_version

    def fetch(self, token: str = "") -> Page:
        """Fetch the page with this `continue` token, or the first one. Blocks the thread. Raises ApiError."""
        while True:
            query = {"limit": str(self._count), **({"continue": token} if token else {}), **self.selection}
            try:
                data = self._transport.request(
                    "GET",
                    self.path,
                    query=query,
                    timeout=self._timeout,
                    # A single object cannot be split, so it gets 0: the transport's larger limit.
                    max_size=MAX_PAGE if self._count > 1 else 0,
                )
            except TooLarge:
                if self._count == 1:
                    raise
                self._count = max(1, self._count // _SHRINK)
                continue
            # The page was small, so twice as many objects will probably fit, too.
            if len(data) < MAX_PAGE // 4:
                self._count = min(2 * self._count, self._limit)
            return decode_page(data)
