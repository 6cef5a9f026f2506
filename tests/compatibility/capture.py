"""Runs a build in the lab, lets a node fail, and saves what the build has stored as `stored/COMMIT.jsonl`.

Each line is an API object, or a speaker's state file as `{"kind": "StateFile", "content": ...}`.
"""

from __future__ import annotations

import json
import sys
import tempfile
from pathlib import Path

import trio

from lab.cluster import ClusterSettings
from lab.services import CATALOGUE, NAMESPACE
from tests.e2e.migration import releases
from tests.e2e.migration.stage import open_stage
from tests.tools.waiting import eventually

SERVICE = f"/api/v1/namespaces/{NAMESPACE}/services/dual"
LISTS = (
    "/api/v1/events",
    "/apis/coordination.k8s.io/v1/leases",
    "/apis/metallb.io/v1beta1/ipaddresspools",
    "/apis/metallb.io/v1beta1/servicel2statuses",
    "/apis/metallb.io/v1beta1/configurationstates",
)


async def capture(version: str, source: Path) -> list[dict]:
    settings = ClusterSettings(3, (CATALOGUE["dual"],), programs=releases.programs(version, source))
    async with open_stage(settings) as stage:
        cluster, api = stage.cluster, stage.cluster.kubelet.api

        async def wait_for_annotation(nodes: frozenset[str]) -> str:
            (owner,) = {*(await stage.owners(nodes)).values()}
            async for attempt in eventually(KeyError):
                with attempt:
                    assert api.request("GET", SERVICE)["metadata"]["annotations"]["crier.dev/node"] == owner
                    statuses = api.request("GET", LISTS[3])["items"]
                    assert owner in [each["status"]["node"] for each in statuses]
            return owner

        nodes = frozenset(cluster.lan.nodes)
        cluster.power_off(failed := await wait_for_annotation(nodes))
        owner = await wait_for_annotation(nodes - {failed})
        objects = [each for path in LISTS for each in api.request("GET", path)["items"]]
        for each in objects:
            each["metadata"].pop("managedFields", None)
        objects.append(api.request("GET", SERVICE))  # its managed fields say who has chosen its node
        files = cluster.host_files(owner).state.glob("*.json")
        return objects + [{"kind": "StateFile", "content": file.read_text("utf-8")} for file in files]


def main(version: str) -> None:
    with tempfile.TemporaryDirectory() as source:
        objects = trio.run(capture, version, Path(source))
    lines = (json.dumps(each, separators=(",", ":")) + "\n" for each in objects)
    (Path(__file__).parent / "stored" / f"{version}.jsonl").write_text("".join(lines), "utf-8")


if __name__ == "__main__":
    main(sys.argv[1])
