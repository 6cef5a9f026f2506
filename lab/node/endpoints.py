"""Imitates Kubernetes' EndpointSlice controller in the lab: copies each pod's readiness to its endpoints.

python -m lab.node.endpoints --server http://172.30.0.2:6443     (in the control plane's namespace)
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections.abc import Mapping
from typing import Final

from lab.rest import Object, Rest, RestError, add_api_flags, api_of, key_of

PODS: Final = "/api/v1/pods"
SLICES: Final = "/apis/discovery.k8s.io/v1/endpointslices"
RETRY: Final = 0.2


def is_ready(pod: Object) -> bool:
    conditions = pod.get("status", {}).get("conditions") or ()
    return any(each["type"] == "Ready" and each["status"] == "True" for each in conditions)


def with_readiness(endpoint: Object, ready: Mapping[str, bool]) -> Object:
    """Return an endpoint with the readiness of its pod.  The keys of `ready` are `namespace/name`."""
    pod = endpoint.get("targetRef", {})
    state = ready.get(f"{pod.get('namespace', '')}/{pod.get('name', '')}", False)
    return {**endpoint, "conditions": {**endpoint["conditions"], "ready": state, "serving": state}}


def update_slices(api: Rest, ready: Mapping[str, bool]) -> None:
    """Write all slices whose endpoints have changed.  Raises RestError."""
    for endpoint_slice in api.request("GET", SLICES)["items"]:
        before = endpoint_slice.get("endpoints") or []
        after = [with_readiness(endpoint, ready) for endpoint in before]
        if after != before:
            namespace, name = key_of(endpoint_slice).split("/")
            path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices/{name}"
            api.merge(path, {"endpoints": after})
            print(f"{name}: {sum(each['conditions']['ready'] for each in after)} ready", flush=True)


def run(api: Rest) -> None:
    """Follow the readiness of all pods.  Never returns."""
    written: dict[str, bool] | None = None
    for pods in api.watch(PODS):
        ready = {key: is_ready(pod) for key, pod in pods.items()}
        while ready != written:
            try:
                update_slices(api, ready)
                written = ready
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
