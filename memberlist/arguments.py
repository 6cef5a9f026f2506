"""Validates the arguments of the library's public methods, so that a mistake fails where it is made."""

from __future__ import annotations

import inspect
import math
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address
from typing import Any, Protocol, TypeAlias

from memberlist.errors import UsageError

Host: TypeAlias = str | IPv4Address | IPv6Address
Seed: TypeAlias = Host | tuple[Host, int]
"""The address of a member to join."""


class Field[Given, Stored](Protocol):
    """Tells type checkers that a field of a dataclass accepts more types than it stores."""

    def __get__(self, instance: object, owner: object) -> Stored: ...
    def __set__(self, instance: object, value: Given) -> None: ...


def default(value: object) -> Any:
    """Return `value` unchanged, but typed as Any, so that it can be the default of a `Field`."""
    return value


def check_addresses(addresses: Iterable[Seed]) -> list[str]:
    """Return the addresses as a list of texts.

    Raises UsageError, also for a single text instead of a list.
    """
    if isinstance(addresses, str | bytes) or not isinstance(addresses, Iterable):
        raise UsageError(f"addresses: {addresses!r} is not a list; write [{addresses!r}]")
    return [_seed_text(address) for address in addresses]


def _seed_text(address: object) -> str:
    match address:
        case str() | IPv4Address() | IPv6Address():
            return str(address)
        case (str() | IPv4Address() | IPv6Address() as host, int(port)):
            return f"[{host}]:{port}" if ":" in str(host) else f"{host}:{port}"
    raise UsageError(f'addresses: {address!r} is not an address such as "10.0.0.2" or ("10.0.0.2", 7946)')


def check_octets(name: str, value: object) -> None:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise UsageError(
            f"{name}: {type(value).__name__} instead of bytes; encode a text, for example as UTF-8"
        )


def check_seconds(name: str, value: object) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or math.isnan(value):
        raise UsageError(f"{name}: {value!r} is not a number of seconds")


def check_callback(name: str, value: object) -> None:
    """Refuse what cannot be called, and async functions, because nothing would await them."""
    if not callable(value):
        raise UsageError(f"{name}: {value!r} cannot be called")
    if inspect.iscoroutinefunction(value):
        raise UsageError(f"{name}: an async function would never run; write a plain one that starts a task")
