"""Follows the EndpointSlices: logs how many are ready on each node, and lists one Service's pods for nginx.

    python -m lab.application.slices --kubeconfig FILE --service web --addresses FILE

Each line of the log is a JSON array: the Unix time, and the number of ready endpoints by node.
"""

from __future__ import annotations

import argparse
import json
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from lab.node.datapath import SERVICE_LABEL
from lab.rest import Object, add_api_flags, api_of
from lab.services import NAMESPACE

SLICES: Final = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"


def list_ready(slices: Iterable[Object], service: str = "") -> Iterator[Object]:
    """Yield the ready endpoints of one Service, or of all."""
    for each in slices:
        if service in ("", each["metadata"]["labels"][SERVICE_LABEL]):
            yield from (endpoint for endpoint in each["endpoints"] or () if endpoint["conditions"]["ready"])


def read_ready_counts(log: Path, node: str) -> list[tuple[float, int]]:
    """Return each time in this program's log, with the number of a node's ready endpoints."""
    complete_lines = log.read_text(encoding="utf-8").split("\n")[:-1]
    return [(at, counts.get(node, 0)) for at, counts in map(json.loads, complete_lines)]


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    add_api_flags(parser)
    parser.add_argument("--service", required=True)
    parser.add_argument("--addresses", type=Path, required=True)
    options = parser.parse_args()
    draft = options.addresses.with_suffix(".new")
    for slices in api_of(options).watch(SLICES):
        counts = Counter(endpoint["nodeName"] for endpoint in list_ready(slices.values()))
        print(json.dumps([time.time(), counts]), flush=True)
        addresses = sorted(each["addresses"][0] for each in list_ready(slices.values(), options.service))
        draft.write_text("".join(f"[{each}]\n" if ":" in each else f"{each}\n" for each in addresses))
        draft.replace(options.addresses)


if __name__ == "__main__":
    main()
