"""A fuzzer: changes valid inputs at random until a decoder raises an exception that it must not raise.

The tests of the decoders use it.  If an input has a new result, such as another error, the
fuzzer continues with changes of this input.  `--save` adds such inputs to the corpus, which the tests decode
again.
"""

from __future__ import annotations

import argparse
import json
import random
import re
import sys
import time
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

Target = Callable[[bytes], Hashable]
"""A function to test.  It decodes an input and returns a value that describes the result."""

MAX_KEPT: Final = 500
"""Limit for the length of an input in the corpus, in bytes."""


@dataclass(frozen=True)
class Fuzzer:
    """The decoders of one library, and how to test them."""

    corpus: Path
    """Directory with stored inputs, one file for each target."""
    targets: Mapping[str, Target]
    errors: tuple[type[Exception], ...]
    """Exceptions that a decoder may raise for invalid input."""
    more_seeds: Callable[[str], Iterable[bytes]]
    """Returns further inputs for a target, to start from."""
    interesting: tuple[bytes, ...]
    """Bytes that often cause errors.  The fuzzer inserts them."""
    longest: int
    """Limit for the length of a changed input, in bytes."""
    accident: str = r"\d+"
    """Regular expression for details of an error text, such as numbers.  Errors that differ only in them
    count as the same result."""

    def outcome(self, name: str, data: bytes) -> tuple[str, Hashable]:
        """Decode an input.  Return "ok" or "error", and a description of the result.

        Raises all exceptions that the decoder must not raise.
        """
        try:
            return "ok", self.targets[name](data)
        except self.errors as problem:
            return "error", re.sub(self.accident, "#", str(problem))[:80]

    def load(self, name: str) -> list[tuple[str, bytes]]:
        """Read the corpus of a target: each line has the result and the input in hexadecimal."""
        path = self.corpus / f"{name}.txt"
        if not path.exists():
            return []
        lines = (line.split() for line in path.read_text().splitlines())
        return [(words[0], bytes.fromhex("".join(words[1:]))) for words in lines]

    def seeds(self, name: str) -> list[bytes]:
        return [data for _, data in self.load(name)] + list(self.more_seeds(name))

    def mutate(self, rng: random.Random, seeds: list[bytes]) -> bytes:
        result = bytearray(rng.choice(seeds))
        for _ in range(rng.choice((1, 1, 1, 2, 4, 8))):
            at = rng.randrange(len(result) + 1)
            span = rng.choice((1, 1, 2, 4, 16))
            match rng.randrange(8):
                case 0 if at < len(result):
                    result[at] ^= 1 << rng.randrange(8)
                case 1:
                    result[at : at + 1] = rng.choice(self.interesting)
                case 2:
                    del result[at : at + span]
                case 3:
                    result[at:at] = result[at : at + span] * rng.choice((1, 2, 64))
                case 4 if at < len(result):
                    result[at] = (result[at] + rng.choice((-1, 1))) & 0xFF  # a length that is nearly right
                case 5:
                    result[at:at] = rng.randbytes(span)
                case 6:
                    other = rng.choice(seeds)
                    start = rng.randrange(len(other) + 1)
                    result[at : at + span] = other[start : start + rng.choice((4, 32, 1000))]
                case _:
                    del result[at:]
        return bytes(result[: self.longest])

    def some(self, name: str, count: int) -> list[tuple[str, Hashable]]:
        """Decode `count` changed inputs, and return the outcomes.  They are the same in each test run."""
        rng, seeds = random.Random(name), self.seeds(name)
        return [self.outcome(name, self.mutate(rng, seeds)) for _ in range(count)]

    def run(self, name: str, seconds: float, rng: random.Random) -> tuple[int, list[tuple[str, bytes]]]:
        """Return the number of inputs, and those with a new result."""
        seen = {self.outcome(name, data) for _, data in self.load(name)}
        seeds = self.seeds(name)
        found: list[tuple[str, bytes]] = []
        waiting = list(seeds)
        count, until = 0, time.monotonic() + seconds
        while time.monotonic() < until:
            data = waiting.pop() if waiting else self.mutate(rng, seeds)
            count += 1
            try:
                ended = self.outcome(name, data)
            except Exception:
                print(f"{name} fails on {data.hex()}", file=sys.stderr)
                raise
            if ended not in seen and len(data) < MAX_KEPT:
                seen.add(ended)
                seeds.append(data)
                found.append((ended[0], data))
        return count, found

    def main(self) -> None:
        parser = argparse.ArgumentParser(description="Damage inputs until a decoder breaks.")
        parser.add_argument("--seconds", type=float, default=10.0, help="for each target (default 10)")
        parser.add_argument("--seed", type=int, default=None)
        parser.add_argument("--target", choices=self.targets, action="append")
        parser.add_argument("--save", action="store_true", help="add what ended in a new way to the corpus")
        args = parser.parse_args()
        seed = random.randrange(1 << 32) if args.seed is None else args.seed
        print(f"seed {seed}")
        for name in args.target or self.targets:
            count, found = self.run(name, args.seconds, random.Random(f"{seed}{name}"))
            print(f"{name:<14} {count:>9,} inputs, {len(found):>4} new endings")
            if args.save and found:
                with (self.corpus / f"{name}.txt").open("a") as file:
                    file.writelines(f"{kind} {data.hex()}\n" for kind, data in found)


_JSON_VALUES: Final[tuple[object, ...]] = (None, True, -1, 2**64, 1e308, "", "\x00", "\ud800", [], [None], {})


def _replace_each_value(document: object) -> Iterator[object]:
    """Yield copies of a JSON document in which one value is missing, or is one of `_JSON_VALUES`."""
    yield from _JSON_VALUES
    if isinstance(document, dict):
        for name, value in document.items():
            yield {other: kept for other, kept in document.items() if other != name}
            yield from (document | {name: changed} for changed in _replace_each_value(value))
    elif isinstance(document, list) and document:
        yield from ([changed, *document[1:]] for changed in _replace_each_value(document[0]))


def fuzz_json(decode: Callable[[bytes], object], error: type[Exception], valid: bytes) -> None:
    """Change the values and the bytes of a valid document.  `decode` may raise only `error`.

    Random bytes would not get past the JSON parser.
    """
    decode(valid)
    changed = [json.dumps(each).encode() for each in _replace_each_value(json.loads(valid))]
    targets = {"json": lambda data: type(decode(data))}
    tokens = (b'"', b"\\", b"{", b"[" * 64, b"null", b"\xff")
    fuzzer = Fuzzer(Path("no corpus"), targets, (error,), lambda _: [valid], tokens, 4 * len(valid))
    assert {fuzzer.outcome("json", data)[0] for data in changed} == {"ok", "error"}
    assert {kind for kind, _ in fuzzer.some("json", 1000)} == {"ok", "error"}
