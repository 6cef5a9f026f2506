"""What each build has stored opens whole with today's decoders.

`capture.py` has saved each file of `stored/`, and describes the scenes.  The failover has the Service
default/dual after its move from node-3 to node-1, the other objects that the build has written, and the state
file of node-1.  A build can lack some.
"""

from __future__ import annotations

import json
from base64 import b64decode
from pathlib import Path

import pytest

from allocator.addresses import former_lease
from allocator.addresses.former import FormerAddresses, parse_former
from allocator.addresses.table import AllocationTable
from allocator.features.dynamic_pools.dhcp_leases import _make_host_name, _make_mac
from crier.diagnosis.metallb_messages import read_announcement
from crier.inspect.objects import Event
from crier.kube.model import dynamic_pools
from crier.kube.model.egress_ports import format_claims, parse_claims
from crier.kube.model.lease import CONTROLLER_LEASE, Lease
from crier.kube.model.node_facts import NodeFacts
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import Service
from crier.kube.model.states import ConfigurationState, ServiceBgpStatus, ServiceL2Status
from crier.kube.model.timestamps import format_time
from speaker.controlplane.bgp import turns
from speaker.features.persistence.kernel import state_file

STORED = Path(__file__).with_name("stored")
ADDRESSES = ("172.30.0.200", "fd00:c71e:7::200")


def for_each_build(scene: str) -> pytest.MarkDecorator:
    """Run a test with the `objects` that each build has stored in a scene."""
    files = sorted((STORED / scene).glob("*.jsonl"))
    assert files
    stored = ([json.loads(line) for line in file.read_bytes().splitlines()] for file in files)
    return pytest.mark.parametrize("objects", list(stored), ids=[file.stem for file in files])


def select(objects: list[dict], kind: str, prefix: str = "") -> list[bytes]:
    """Return the JSON of the objects of a kind whose names begin with `prefix`."""
    found = (each for each in objects if each["kind"] == kind and each["metadata"]["name"].startswith(prefix))
    return [json.dumps(each).encode() for each in found]


def read_annotation(data: bytes, name: str) -> str:
    return json.loads(data)["metadata"]["annotations"][name]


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


@for_each_build("failover")
def test_the_objects_and_the_state_file_of_a_failover(objects: list[dict], tmp_path: Path) -> None:
    assert {each["kind"] for each in objects} >= CHECKS.keys()
    for raw in objects:
        if raw["kind"] != "StateFile":
            CHECKS[raw["kind"]](json.dumps(raw).encode(), raw)
            continue
        (file := tmp_path / "state.json").write_text(raw["content"])
        state, content = state_file.read(file), json.loads(raw["content"])
        assert (state.programs, state.interfaces) == ({*content["programs"]}, {*content["interfaces"]})
        assert [path.mac for path in state.paths] == [b64decode(path[2]) for path in content["paths"]]


@for_each_build("bgp")
def test_the_statuses_of_bgp_and_the_turns_of_its_sessions(objects: list[dict]) -> None:
    statuses = map(ServiceBgpStatus.decode, select(objects, "ServiceBGPStatus"))
    found = sorted((each.node, each.service_key, each.peers) for each in statuses)
    assert found == [(f"node-{number}", "default/web", ("router",)) for number in (1, 2, 3)]
    for data in select(objects, "ConfigurationState"):
        check_configuration_state(data, json.loads(data))
    leases = map(NodeFacts.decode, select(objects, "Lease", "speaker-"))
    states = [turns.parse_annotation(each.bgp_sessions) for each in leases]
    assert states == [{"router": state} for state in (turns.FAILED, turns.PENDING, turns.PENDING)]


@for_each_build("dynamic-pools")
def test_dhcp_leases_their_identities_and_the_lans_prefix(objects: list[dict]) -> None:
    (data,) = select(objects, "Lease", dynamic_pools.STATE_LEASE)
    state = dynamic_pools.StateLease.decode(data).state
    assert dynamic_pools.encode(state) == read_annotation(data, "crier.dev/dynamic-pools")
    (lease,) = state.leases
    (shop,), (six,) = (map(Service.decode, select(objects, "Service", name)) for name in ("shop", "six"))
    assert shop.ingress_ips == (str(state.find_granted("home")["default/shop"]),)
    assert (str(state.prefixes["home"]), six.ingress_ips) == ("2001:db8:1::/64", ("2001:db8:1::200",))

    # A Service that is created again must get the same identity, for which users have reserved an address.
    (system,) = map(json.loads, select(objects, "Namespace", "kube-system"))
    assert lease.mac == _make_mac(system["metadata"]["uid"], "default/shop")
    assert lease.host_name == _make_host_name("default/shop")

    reports = []
    for data in select(objects, "Lease", "speaker-"):
        reports.append(dynamic_pools.decode_report(NodeFacts.decode(data).lan_report))
        assert dynamic_pools.encode(reports[-1]) == read_annotation(data, "crier.dev/lan-report")
    assert [each.grant for report in reports for each in report.leases] == [lease.grant]


@for_each_build("egress")
def test_the_source_ports_that_nodes_have_claimed(objects: list[dict]) -> None:
    held = dict.fromkeys(ADDRESSES, 0)
    for number, data in enumerate(select(objects, "Lease", "speaker-"), 1):
        facts = NodeFacts.decode(data)
        assert facts.lan_addresses.startswith(f"172.30.0.1{number},fd00:c71e:7::1{number},")
        claims = parse_claims(facts.egress_ports)
        assert format_claims(claims) == read_annotation(data, "crier.dev/egress-ports")
        for address, claim in claims.items():
            assert claim.held
            assert not claim.held & held[str(address)]
            held[str(address)] |= claim.held
    assert all(held.values())


@for_each_build("former-addresses")
def test_the_former_addresses_of_services_and_of_a_node(objects: list[dict]) -> None:
    (data,) = select(objects, "Lease", former_lease.NAME)
    (reservation,) = former_lease.decode(text := read_annotation(data, former_lease.ANNOTATION))
    assert (reservation.service, *map(str, reservation.addresses)) == ("default/gone", "fd00:c71e:7::200")
    assert former_lease.encode([reservation]) == text

    (data,) = select(objects, "Service", "web")
    service, text = Service.decode(data), read_annotation(data, "crier.dev/former-addresses")
    former = FormerAddresses(AllocationTable())
    former.restore_from_annotation(service, now=parse_former(text.split(";")[0])[1] - 1)
    (reservation,) = former.list_involuntary(service.key)
    assert [*map(str, reservation.addresses)] == ["172.30.0.200"]
    assert former.format_annotation(service.key).removesuffix(";from ") == text

    (data,) = select(objects, "Lease", "speaker-")
    ((address, lost_at),) = NodeFacts.decode(data).former.items()
    assert f"{address}={format_time(lost_at)}" == read_annotation(data, "crier.dev/former-node-addresses")
