"""What each build has stored opens whole with today's decoders.

`capture.py` has saved each file of `stored/`: the Service default/dual after a failover from node-3 to
node-1, the other objects that the build has written, and the state file of node-1.  A build can lack some.
"""

from __future__ import annotations

import json
from base64 import b64decode
from pathlib import Path

import pytest

from crier.diagnosis.metallb_messages import read_announcement
from crier.inspect.objects import Event
from crier.kube.model.lease import CONTROLLER_LEASE, Lease
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState, ServiceL2Status
from speaker.features.persistence.kernel import state_file

BUILDS = sorted(Path(__file__).with_name("stored").glob("*.jsonl"))
ADDRESSES = ("172.30.0.200", "fd00:c71e:7::200")


def check_service(data: bytes, raw: dict) -> None:
    service, annotations = Service.decode(data), raw["metadata"]["annotations"]
    assert service.ingress_ips == ADDRESSES
    assert (service.annotations["crier.dev/node"], service.is_pinned_by_user) == ("node-1", False)
    assert service.annotations["metallb.io/ip-allocated-from-pool"] == "lan"
    # The cause counts also if the build has stored only its text.
    moves = [("node-3", "node-1", "owner_failed")] if "placement.crier.dev/moves" in annotations else []
    assert [(each.before, each.after, each.cause) for each in service.past_moves] == moves


def check_lease(data: bytes, raw: dict) -> None:
    name, annotations = raw["metadata"]["name"], raw["metadata"].get("annotations", {})
    if name == CONTROLLER_LEASE:
        assert Lease.decode(data).holder == raw["spec"]["holderIdentity"]
        return
    facts = NodeFacts.decode(data)
    assert facts.node == name.removeprefix("speaker-")
    assert facts.node_subnets == "172.30.0.0/24=eth0,fd00:c71e:7::/64=eth0"
    assert facts.other_hosts == annotations.get("crier.dev/other-hosts", "")
    assert (facts.gossip_port and facts.gossip_port.port) == (
        7946 if "crier.dev/gossip-port" in annotations else None
    )
    assert bool(facts.doubts) == bool(annotations.get("crier.dev/doubted-nodes"))


def check_pool(data: bytes, _: dict) -> None:
    counters = PoolObject.decode(data).counters
    assert (counters.assigned_ipv4, counters.assigned_ipv6) == (1, 1)


def check_l2_status(data: bytes, raw: dict) -> None:
    status, annotations = ServiceL2Status.decode(data), raw["metadata"].get("annotations", {})
    assert (status.node, status.service_key) == (raw["status"]["node"], "default/dual")
    assert status.taken_over_at == annotations.get("crier.dev/taken-over-at", "")
    assert status.takeover_reason == annotations.get("crier.dev/takeover-reason", "")
    assert status.takeover_cause == ("owner_failed" if status.takeover_reason else "")


def check_configuration_state(data: bytes, raw: dict) -> None:
    state = ConfigurationState.decode(data)
    assert state.node == raw["metadata"]["labels"].get("metallb.io/node-name", "")
    assert (state.result, state.problems) == ("Valid", "")
    assert [each.type for each in state.conditions] == [each["type"] for each in raw["status"]["conditions"]]


def check_event(data: bytes, raw: dict) -> None:
    event = Event.decode(data)
    assert (event.about, event.reason, event.message) == ("default/dual", raw["reason"], raw["message"])
    if event.reason == "nodeAssigned":
        assert read_announcement(event).node == raw["source"]["host"]


CHECKS = {
    "Service": check_service,
    "Lease": check_lease,
    "IPAddressPool": check_pool,
    "ServiceL2Status": check_l2_status,
    "ConfigurationState": check_configuration_state,
    "Event": check_event,
}


@pytest.mark.parametrize("build", BUILDS, ids=lambda file: file.stem)
def test_the_content_survives(build: Path, tmp_path: Path) -> None:
    objects = [json.loads(line) for line in build.read_bytes().splitlines()]
    assert {each["kind"] for each in objects} >= CHECKS.keys()
    for raw in objects:
        if raw["kind"] != "StateFile":
            CHECKS[raw["kind"]](json.dumps(raw).encode(), raw)
            continue
        (file := tmp_path / "state.json").write_text(raw["content"])
        state, content = state_file.read(file), json.loads(raw["content"])
        assert (state.programs, state.interfaces) == ({*content["programs"]}, {*content["interfaces"]})
        assert [path.mac for path in state.paths] == [b64decode(path[2]) for path in content["paths"]]
