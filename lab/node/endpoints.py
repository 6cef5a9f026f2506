"""Imitates Kubernetes' EndpointSlice controller in the lab: copies each pod's state to its endpoints.

python -m lab.node.endpoints --server http://172.30.0.2:6443     (in the control plane's namespace)
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections.abc import Mapping
from typing import Final, NamedTuple

from lab.rest import Object, Rest, RestError, add_api_flags, api_of, key_of

PODS: Final = "/api/v1/pods"
SLICES: Final = "/apis/discovery.k8s.io/v1/endpointslices"
RETRY: Final = 0.2
TERMINATING: Final = "lab.crier.dev/terminating"
"""The annotation that stands for a pod's `deletionTimestamp`.  The embedded API server deletes at once."""


def is_ready(pod: Object) -> bool:
    conditions = pod.get("status", {}).get("conditions") or ()
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


class PodState(NamedTuple):
    """What an endpoint says about its pod."""

    serving: bool = False
    terminating: bool = False

    @classmethod
    def of(cls, pod: Object) -> PodState:
        return cls(is_ready(pod), TERMINATING in (pod["metadata"].get("annotations") or {}))


def _find_pod(endpoint: Object) -> str:
    """Return `namespace/name` of an endpoint's pod."""
    pod = endpoint.get("targetRef", {})
    return f"{pod.get('namespace', '')}/{pod.get('name', '')}"


def _with_state(endpoint: Object, state: PodState) -> Object:
    return {**endpoint, "conditions": {"ready": state.serving and not state.terminating, **state._asdict()}}


class SliceWriter:
    """Updates the endpoints that the slices already have.

    The endpoint of a pod that has terminated is removed, and returns with the next pod of that name.
    """

    def __init__(self, api: Rest) -> None:
        self._api = api
        self._removed: dict[str, list[Object]] = {}
        """The removed endpoints of each slice."""

    def update(self, pods: Mapping[str, PodState]) -> None:
        """Write all slices that have changed.  The keys of `pods` are `namespace/name`.  Raises RestError."""
        for endpoint_slice in self._api.request("GET", SLICES)["items"]:
            key, before = key_of(endpoint_slice), endpoint_slice.get("endpoints") or []
            after, removed = [], []
            for endpoint in (*before, *self._removed.get(key, ())):
                if _find_pod(endpoint) not in pods and endpoint["conditions"].get("terminating"):
                    removed.append(endpoint)
                else:
                    after.append(_with_state(endpoint, pods.get(_find_pod(endpoint), PodState())))
            if after != before:
                namespace, name = key.split("/")
                path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices/{name}"
                self._api.merge(path, {"endpoints": after})
                print(f"{name}: {sum(each['conditions']['ready'] for each in after)} ready", flush=True)
            self._removed[key] = removed


def run(api: Rest) -> None:
    """Follow the state of all pods.  Never returns."""
    writer = SliceWriter(api)
    written: dict[str, PodState] | None = None
    for pods in api.watch(PODS):
        states = {key: PodState.of(pod) for key, pod in pods.items()}
        while states != written:
            try:
                writer.update(states)
                written = states
            except RestError as problem:
                print(problem, flush=True)
                time.sleep(RETRY)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m lab.node.endpoints", description=__doc__.splitlines()[0])
    add_api_flags(parser)
    options = parser.parse_args(argv)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    run(api_of(options))
    return 0


if __name__ == "__main__":
    sys.exit(main())
