"""Selects the objects and reports that concern one Service, so that `crier why` skips all others.

The *focus* is that Service, and all that share an address with it, also indirectly.  No selector of the API
finds these, so all Services are listed, but only their names and addresses are decoded.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec


class _MetaWire(msgspec.Struct, frozen=True, gc=False):
    name: str = ""
    namespace: str = ""


class _IngressWire(msgspec.Struct, frozen=True, gc=False):
    ip: str | None = None


class _LoadBalancerWire(msgspec.Struct, frozen=True, gc=False):
    ingress: tuple[_IngressWire, ...] | None = None


class _StatusWire(msgspec.Struct, frozen=True, gc=False, rename="camel"):
    load_balancer: _LoadBalancerWire = _LoadBalancerWire()


class _ServiceWire(msgspec.Struct, frozen=True, gc=False):
    metadata: _MetaWire
    status: _StatusWire = _StatusWire()


_DECODER: Final = msgspec.json.Decoder(_ServiceWire)


def select_services(items: Sequence[bytes], name: str) -> list[bytes]:
    """Return the JSON of the Services in the focus of `NAME` or `NAMESPACE/NAME`; none if there is no such.

    An object that cannot be read here is a part of each focus, so that its real decoder judges it.
    """
    addresses: dict[int, list[str]] = {}
    users: dict[str, list[int]] = defaultdict(list)
    found: list[int] = []
    for index, item in enumerate(items):
        with suppress(msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            service = _DECODER.decode(item)
            addresses[index] = [each.ip for each in service.status.load_balancer.ingress or () if each.ip]
            for address in addresses[index]:
                users[address].append(index)
            if name in (service.metadata.name, f"{service.metadata.namespace}/{service.metadata.name}"):
                found.append(index)
    if not found:
        return []
    for index in found:  # the list grows, until each of its addresses is used up
        found.extend(other for address in addresses[index] for other in users.pop(address, ()))
    chosen = set(found)
    return [item for index, item in enumerate(items) if index in chosen or index not in addresses]
