"""Keeps dictionaries in which a missing key stands for the value None."""

from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")


def set_or_remove(values: dict[K, V], key: K, value: V | None) -> None:
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value
