"""Lets callers give an address as a text or as an object of `ipaddress`."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address
from typing import Any, Protocol, TypeAlias

AddressLike: TypeAlias = str | IPv4Address | IPv6Address


class Field[Given, Stored](Protocol):
    """Tells type checkers that a field of a dataclass accepts more types than it stores."""

    def __get__(self, instance: object, owner: object) -> Stored: ...
    def __set__(self, instance: object, value: Given) -> None: ...


def default(value: object) -> Any:
    """Return the value as `Any`, so that type checkers accept it as the default of a `Field`.

    `default(dataclasses.field())` declares a required `Field`.
    """
    return value


def store_as_text(frozen: object, *names: str) -> None:
    """Replace the address objects in these fields of a frozen dataclass by their texts."""
    for name in names:
        if isinstance(value := getattr(frozen, name), IPv4Address | IPv6Address):
            object.__setattr__(frozen, name, str(value))
