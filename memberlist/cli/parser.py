"""A parser of command lines that refuses an option which is given several times with different values.

argparse takes the last value without a word.

The commands of two independent libraries share this file: `bgp_lite/cli/parser.py` is a symbolic link to
`memberlist/cli/parser.py`.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Any


class Parser(argparse.ArgumentParser):
    """An `ArgumentParser` that refuses an option which is repeated with another value."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Make `_Once` the action of every option that names none.
        self.register("action", None, _Once)


class _Once(argparse.Action):
    """Stores the value of an option, and notes in the namespace's `given` that the user has named it."""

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
