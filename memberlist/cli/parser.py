"""A parser of command lines that refuses an option which is given several times with different values.

argparse takes the last value without a word.

`bgp_lite` is an independent library.  It contains this file, too, by a link.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Any


class Parser(argparse.ArgumentParser):
    """An `ArgumentParser` that refuses an option which is repeated with another value."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.register("action", None, _Once)


class _Once(argparse.Action):
    """Stores the value of an option."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: str | Sequence[Any] | None,
        option_string: str | None = None,
    ) -> None:
        given: dict[str, object] = vars(namespace).setdefault("given", {})
        if option_string and self.dest in given and given[self.dest] != values:
            parser.error(f"{option_string}: given several times, with different values; only one can count")
        given[self.dest] = values
        setattr(namespace, self.dest, values)
