"""Finds the keys in the values of a Helm release that Crier's chart does not know.

The chart warns by the same rules (templates/_ignored.tpl).  Only keys leave this module, because a value may
be a password.
"""

from __future__ import annotations

import base64
import json
import re
import zlib
from collections.abc import Iterator, Mapping
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import msgspec

from crier.kube.model import wire
from crier.kube.model.errors import DecodeError

MAX_RELEASE: Final = 32 * 1024 * 1024
"""Limit for a release after decompression, in bytes."""
_GZIP: Final = 16 + zlib.MAX_WBITS
_MIN_PERCENT: Final = 60
"""How similar a known key must be to count as the one that was meant."""
_KNOWN: Final[Mapping[str, str]] = json.loads(Path(__file__).with_name("known-values.json").read_bytes())
"""`section`, `value` or `ignored` for the path of each known key.  `make generate` writes the file."""


class _Secret(msgspec.Struct, frozen=True):
    data: dict[str, bytes]


class _ChartMetadata(msgspec.Struct, frozen=True):
    name: str


class _Chart(msgspec.Struct, frozen=True):
    metadata: _ChartMetadata
    values: dict[str, Any] | None = None


class _Release(msgspec.Struct, frozen=True):
    chart: _Chart
    config: dict[str, Any] | None = None
    """The values that the user has given."""


def decode_unknown_keys(secret: bytes, chart_label: str) -> tuple[str, ...]:
    """Return the unknown keys in the Secret in which Helm stores a release.  Raises DecodeError.

    `chart_label` is `helm.sh/chart` of MetalLB's workload: the chart's name or alias, and its version.
    """
    encoded = wire.decode(msgspec.json.Decoder(_Secret), secret).data.get("release", b"")
    try:
        document = zlib.decompressobj(_GZIP).decompress(base64.b64decode(encoded), MAX_RELEASE)
    except ValueError, zlib.error:
        raise DecodeError("not a Helm release") from None
    release = wire.decode(msgspec.json.Decoder(_Release), document)
    name = re.sub(r"-v?\d+\.\d+\.\d+.*", "", chart_label)
    # A subchart gets its values from the user and from the parent chart, which may have the same name.
    of_subchart = [(each or {}).get(name) for each in (release.config, release.chart.values)]
    is_subchart = release.chart.metadata.name != name or name in (release.chart.values or ())
    sources = of_subchart if is_subchart else [release.config]
    return tuple(sorted({path for values in sources for path in find_unknown_keys(values)}))


def find_unknown_keys(values: object, prefix: str = "") -> Iterator[str]:
    """Yield the path of each unknown key whose value is not null, such as `speaker.loglevel`."""
    for key, value in values.items() if isinstance(values, dict) else ():
        # With quotes, the single key "speaker.enabled" differs from the nested one.
        path = prefix + (key if re.fullmatch(r"[\w -]+", key, re.ASCII) else json.dumps(key))
        if _KNOWN.get(path) == "section":
            yield from find_unknown_keys(value, f"{path}.")
        elif path not in _KNOWN and value is not None:
            yield path


def find_nearest_key(path: str) -> str:
    """Return the most similar key of the same section, or else the same key one level up or down, or ""."""
    unquoted = path.replace('"', "")
    percent, nearest = max(
        (_compare(unquoted, each), each) for each, kind in _KNOWN.items() if kind != "ignored"
    )
    return nearest if percent >= _MIN_PERCENT else ""


def _compare(path: str, known: str) -> int:
    """Return the similarity in percent.  It is the Dice coefficient, which a template can compute, too."""
    (section, _, key), (known_section, _, known_key) = path.rpartition("."), known.rpartition(".")
    if section != known_section:
        return _MIN_PERCENT if known.partition(".")[2] == path or path.partition(".")[2] == known else 0
    pairs, known_pairs = (set(pairwise(f" {each.lower()} ")) for each in (key, known_key))
    return 200 * len(pairs & known_pairs) // (len(pairs) + len(known_pairs))
