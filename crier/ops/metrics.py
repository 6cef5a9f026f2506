"""Counters and other metrics, and their output in Prometheus's text format.

    UPDATES = Counter("metallb_k8s_client_updates_total", "...")
    registry = Registry(UPDATES, ...)
    UPDATES.add()
    registry.render()

The library `prometheus_client` cannot be used, because it adds `_total` to the name of every counter.
Dashboards depend on MetalLB's names, such as `metallb_layer2_requests_received`. The format is described at
https://prometheus.io/docs/instrumenting/exposition_formats/ (text, version 0.0.4).
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Literal, Protocol, TypeAlias

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
MAX_SERIES: Final = 20_000
"""Limit for the series of one metric. Further ones are ignored, so that they cannot fill the memory."""

Labels: TypeAlias = tuple[str, ...]
"""The names of a metric's labels, or their values in the same order."""
Kind: TypeAlias = Literal["counter", "gauge"]

_NAME: Final = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]*")
_LABEL: Final = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")


class Family(Protocol):
    """A metric with all its series. Each series has other label values."""

    name: str
    help: str
    kind: Kind
    labels: Labels

    def samples(self) -> Iterable[tuple[Labels, float]]: ...


class Counter:
    """A metric that only grows."""

    kind: Kind = "counter"

    def __init__(self, name: str, help: str, labels: Labels = ()) -> None:  # noqa: A002 - Prometheus's word
        if not _NAME.fullmatch(name):
            raise ValueError(f"metric name {name!r}")
        for label in labels:
            if not _LABEL.fullmatch(label):
                raise ValueError(f"label name {label!r} of {name}")
        self.name = name
        self.help = help
        self.labels = labels
        self._values: dict[Labels, float] = {} if labels else {(): 0.0}

    def value(self, *labels: str) -> float:
        """Return the value of the series with these labels, or 0 if it does not exist."""
        return self._values.get(labels, 0.0)

    def samples(self) -> Iterator[tuple[Labels, float]]:
        yield from self._values.items()

    def add(self, *labels: str, amount: float = 1.0) -> None:
        if len(labels) != len(self.labels):
            raise ValueError(f"{self.name} has labels {self.labels}, given {labels}")
        if amount < 0:
            raise ValueError(f"{self.name} cannot shrink by {amount}")
        if labels in self._values or len(self._values) < MAX_SERIES:
            self._values[labels] = self._values.get(labels, 0.0) + amount


class Reported:
    """A metric whose values are computed at each scrape, by calling `read`."""

    def __init__(
        self,
        name: str,
        help: str,  # noqa: A002
        kind: Kind,
        read: Callable[[], Iterable[tuple[Labels, float]]],
        labels: Labels = (),
    ) -> None:
        self.name, self.help, self.kind, self.labels = name, help, kind, labels
        self._read = read

    def samples(self) -> Iterable[tuple[Labels, float]]:
        return self._read()


def unlabeled_metric(name: str, text: str, read: Callable[[], float]) -> Reported:
    """Return a metric without labels.  It is a counter if its name ends in `_total`, otherwise a gauge."""
    kind: Kind = "counter" if name.endswith("_total") else "gauge"
    return Reported(name, text, kind, lambda: [((), float(read()))])


class Registry:
    """All metrics of a program."""

    def __init__(self, *families: Family) -> None:
        self._families: dict[str, Family] = {}
        self.list_optional: Callable[[], Iterable[Family]] = tuple
        """Returns further metrics for one scrape: those of the features that work at present."""
        for family in families:
            self.add(family)

    def add(self, family: Family) -> None:
        if family.name in self._families:
            raise ValueError(f"two metrics of the name {family.name}")
        self._families[family.name] = family

    def render(self) -> bytes:
        """Return all metrics in Prometheus's text format."""
        lines: list[str] = []
        for family in sorted((*self._families.values(), *self.list_optional()), key=lambda each: each.name):
            samples = sorted(family.samples())[:MAX_SERIES]
            if not samples:
                continue
            lines.append(f"# HELP {family.name} {_escape(family.help)}")
            lines.append(f"# TYPE {family.name} {family.kind}")
            lines.extend(
                f"{family.name}{_braces(family.labels, labels)} {_number(value)}" for labels, value in samples
            )
        return "".join(f"{line}\n" for line in lines).encode("utf-8", "replace")


def _braces(names: Labels, values: Labels) -> str:
    if not names:
        return ""
    pairs = ",".join(
        f'{name}="{_escape(value, quote=True)}"' for name, value in zip(names, values, strict=True)
    )
    return f"{{{pairs}}}"


def _escape(text: str, *, quote: bool = False) -> str:
    text = text.replace("\\", "\\\\").replace("\n", "\\n")
    return text.replace('"', '\\"') if quote else text


def _number(value: float) -> str:
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    return str(int(value)) if value == int(value) and abs(value) < 2**53 else repr(float(value))
