"""Divides the lists of the lab's small Kubernetes API server into pages, which all show the same revision.

When the first page is sent, the rest of the list is kept in memory.  Stored objects are never changed, so it
stays correct.
"""

from __future__ import annotations

import base64
import binascii
from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from lab.api.errors import bad_request, expired
from lab.api.kinds import ResourceKind
from lab.api.store import Object, Store
from lab.api.watches import Selection

MAX_UNFINISHED: Final = 256
"""Largest number of unfinished lists to keep.

If there are more, the least recently used list is deleted.  A request for its next page is refused (410).
"""


@dataclass(frozen=True, slots=True)
class ListPage:
    items: list[Object]
    revision: int
    following: str
    """The token with which the client requests the next page (`continue`); "" on the last page."""
    remaining: int | None
    """Number of objects on later pages.  None for lists with selectors, as in the real server."""


@dataclass(frozen=True, slots=True)
class _Rest:
    items: list[Object]
    revision: int
    resource: str
    counted: bool


class Pages:
    """Returns lists page by page."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._unfinished: OrderedDict[str, _Rest] = OrderedDict()
        self._serial = 0

    def forget(self) -> None:
        self._unfinished.clear()

    def page(self, kind: ResourceKind, selection: Selection, limit: int, token: str) -> ListPage:
        """Return the first page or, with a token, the next one.

        Raises:
            RefusedRequest: 400, the token is invalid; 410, its list is no longer kept.
        """
        if token:
            rest = self._resume(kind, token)
        else:
            items = [
                item
                for item in self._store.list(kind.resource, selection.namespace)
                if selection.is_everything or selection.matches(item)
            ]
            rest = _Rest(items, self._store.revision, kind.resource, selection.is_everything)
        if not limit or limit >= len(rest.items):
            return ListPage(rest.items, rest.revision, "", None)
        left = rest.items[limit:]
        following = self._keep(_Rest(left, rest.revision, rest.resource, rest.counted))
        return ListPage(rest.items[:limit], rest.revision, following, len(left) if rest.counted else None)

    def _keep(self, rest: _Rest) -> str:
        self._serial += 1
        name = f"{rest.revision}.{self._serial}"
        self._unfinished[name] = rest
        if len(self._unfinished) > MAX_UNFINISHED:
            self._unfinished.popitem(last=False)
        return base64.urlsafe_b64encode(name.encode()).decode()

    def _resume(self, kind: ResourceKind, token: str) -> _Rest:
        try:
            name = base64.b64decode(token, altchars=b"-_", validate=True).decode("ascii")
        except binascii.Error, UnicodeError, ValueError:
            raise bad_request("continue key is not valid: illegal base64 data") from None
        rest = self._unfinished.get(name)
        if rest is None:
            raise expired(
                "The provided continue parameter is too old to display a consistent list result. "
                "You can start a new list without the continue parameter."
            )
        if rest.resource != kind.resource:
            raise bad_request("continue key is not valid: it belongs to another list")
        self._unfinished.move_to_end(name)
        return rest
