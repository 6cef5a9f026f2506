"""Tests `crier doctor`: a healthy cluster passes every check, and each fault fails its check.

`cluster()` is healthy, with the nodes iris1 to iris3 and the Service default/web with `WEB`, 10.20.30.1; its
first argument sets other Services.  `dead` stops speakers, and `silent` hides them from `crier` only.
`with_host` replaces a node's report by a healthy one with these fields.  `change_documents` changes each
speaker's `/status`; a function gets the node's name.  `with_gossip_ports` sets the result of each (sender,
target) test of the gossip port 192.0.2.1:7946.  A `PortCheck` is one such test: `tcp` and `udp` are errors,
and `node_answers`, by default true, means a reply on any port.  `worst_states` has each check's worst result,
and `only_problem` its only one, a warning or failure with advice.  `overview` is what `crier status` shows.
All speakers have the address 192.0.2.1.  `doctor_checks` returns the results of all checks; their `state` is
`ok`, `skipped`, `warn` or `fail`.  `with_host(..., kube_proxy=MODE)` says that the speaker found kube-proxy.
"""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from allocator.events import status_overwritten
from bgp_lite.errors import Explanation
from crier.diagnosis import checks as check_modules
from crier.diagnosis.checks.survey import DeclaredCheck
from crier.diagnosis.diagnose import ALL_CHECKS
from crier.diagnosis.finding import Finding, merge_findings
from crier.diagnosis.overview import overview
from crier.documents.speaker_documents import (
    ControlPlaneStatus,
    DataPlaneStatus,
    HinderedServices,
    KernelRoute,
    PortCheck,
    SpeakerBgpSession,
    SpeakerInterface,
    SpeakerMember,
)
from crier.inspect.cluster import ClusterState
from crier.inspect.surroundings import Surroundings
from crier.kube.model.announcement import WHY
from crier.kube.model.timestamps import format_time
from crier.ops.remedies import Remedy
from crier_cli.doctor import Check
from tests.crier.diagnosis.builders import TWO_NETWORKS, WEB, network_policy, with_gossip_ports, with_host
from tests.crier.diagnosis.findings import only_problem, worst_states
from tests.crier_cli.builders import NODES, change_documents, cluster, doctor_checks, event
from tests.speaker.controlplane.bgp.builders import ad
from tests.speaker.controlplane.builders import ad_object, node, pool_object


def test_a_healthy_cluster_passes_every_check() -> None:
    assert set(worst_states(doctor_checks(cluster())).values()) == {"ok"}


def test_bgp_sessions_are_checked() -> None:
    parts = Explanation("it has no neighbor", "configure one")
    sessions = (
        (SpeakerBgpSession("tor", state="Established"), {"bgp": "ok"}),
        (SpeakerBgpSession("tor", state="Active", error=parts), {"bgp": "fail"}),
        # The session does not carry the routes of IP version 6.
        (SpeakerBgpSession("tor", state="Established", wanted=1, withheld=(6,)), {"bgp": "fail"}),
        # The session keeps its old settings after a change of the BGPPeer, for this reason.
        (SpeakerBgpSession("tor", state="Established", held="it failed on iris1"), {"bgp": "warn"}),
        (
            SpeakerBgpSession("tor", state="Established", bfd="Down", bfd_error="not read", bfd_parts=parts),
            {"bgp": "ok", "bfd": "warn"},
        ),
    )
    for session, expected in sessions:
        checks = doctor_checks(change_documents(cluster(), bgp=(session,)))
        found = [check for check in checks if check.name in ("bgp", "bfd")]
        assert worst_states(found) == expected
        if session.error or session.bfd_error:
            assert {check.advice for check in found if check.state != "ok"} == {"configure one"}


def closed_ports(name: str, how: str) -> tuple[PortCheck, ...]:
    return tuple(
        PortCheck(other, "192.0.2.1", 7946, **{how: "no answer within 2 s"})
        for other in NODES
        if other != name
    )


# In IPVS mode every node replies to ARP for the VIPs, unless strictARP sets the two sysctls below.
# `exclude_l2` has patterns of interfaces on which a speaker must not reply; cali1 leads to a pod.
IPVS = {"kube_proxy": "ipvs"}
NODE_FAULTS: Mapping[str, tuple[dict[str, Any], str, str]] = {
    "udp blocked": ({"gossip": closed_ports("iris1", "udp")}, "gossip-udp", "fail"),
    "tcp blocked": ({"gossip": closed_ports("iris1", "tcp")}, "gossip-tcp", "fail"),
    "ipvs, loose": (IPVS, "kube-proxy", "fail"),
    "ipvs, strict": (IPVS | {"sysctls": {"all": {"arp_ignore": 1, "arp_announce": 2}}}, "kube-proxy", "ok"),
    "rp_filter": (
        {"rp_filter_drops": 1, "interfaces": TWO_NETWORKS, "sysctls": {"all": {"rp_filter": 1}}},
        "rp_filter",
        "warn",
    ),
    "rp_filter, loose": (  # strict mode (1) matters on a node with several networks; loose mode does not
        {"rp_filter_drops": 1, "interfaces": TWO_NETWORKS, "sysctls": {"all": {"rp_filter": 2}}},
        "rp_filter",
        "ok",
    ),
    "all excluded": ({"exclude_l2": (".*",)}, "interfaces", "fail"),
    "all excluded, in Go's syntax": ({"exclude_l2": ("(?i)[[:alnum:]]+\\z",)}, "interfaces", "fail"),
    "invalid list": ({"exclude_l2_problem": "excludel2.yaml: a list"}, "interfaces", "fail"),
    "into the pods": ({"interfaces": (SpeakerInterface("cali1", up=True),)}, "interfaces", "warn"),
}
"""The fields that iris1 reports about itself, the check that looks at them, and its expected state."""


@pytest.mark.parametrize("fault", NODE_FAULTS)
def test_a_fault_of_one_node(fault: str) -> None:
    fields, name, expected = NODE_FAULTS[fault]
    checks = doctor_checks(with_host(cluster(), "iris1", **fields))
    assert worst_states(checks)[name] == expected
    for check in checks:
        assert check.advice or check.state in ("ok", "skipped"), "every problem has a remedy"


def test_a_speaker_that_reports_its_node_too_late() -> None:
    state = cluster()
    first, *others = state.speakers
    late = replace(first, host=None, host_error="no answer within 3 s")
    check = only_problem(doctor_checks(replace(state, speakers=(late, *others))), "nodes")
    assert first.node in check.text
    assert "--timeout" in check.advice


def test_only_layer_2_needs_strict_arp() -> None:
    routed = cluster(l2_advertisements=(), bgp_advertisements=(ad(),))
    assert worst_states(doctor_checks(with_host(routed, "iris1", **IPVS)))["kube-proxy"] == "ok"


def test_strict_arp_that_is_configured_without_effect() -> None:
    """kube-proxy's ConfigMap (in `Surroundings`) has strictARP, so kube-proxy only needs a restart."""
    state = with_host(cluster(), "iris1", **IPVS)
    state = replace(state, surroundings=Surroundings(proxy_mode="ipvs", strict_arp=True))
    assert worst_states(doctor_checks(state))["kube-proxy"] == "warn"


def test_a_clock_that_differs() -> None:
    """`skew` is in seconds.  More than 1 is a warning, and more than 30 a failure."""
    state = cluster()
    speakers = tuple(
        replace(each, skew=skew) for each, skew in zip(state.speakers, (0.0, -2.5, 60.0), strict=True)
    )
    clocks = [each for each in doctor_checks(replace(state, speakers=speakers)) if each.name == "clock"]
    assert [(check.state, str(check.text).split()[3]) for check in clocks] == [  # "the clock of NODE"
        ("fail", "iris3"),
        ("warn", "iris2"),
    ]


def test_the_gossip_port_of_a_dead_node_is_not_checked() -> None:
    found = worst_states(doctor_checks(cluster(dead=["iris3"])))
    assert found["gossip-udp"] != "fail"
    assert found["speakers"] == "fail"


SILENT = {"tcp": "no answer within 1.2 s", "udp": "no answer within 3.6 s"}


def gossip_problems(state: ClusterState) -> dict[str, Check]:
    names = ("gossip", "gossip-tcp", "gossip-udp", "gossip-key", "gossip-path", "mtu")
    return {each.name: each for each in doctor_checks(state) if each.name in names and each.state != "ok"}


def test_a_closed_port_is_no_dead_node() -> None:
    """Gossip takes a node for dead whose port is closed, but its speaker answers `crier`."""
    blocked = {(asker, "iris3"): SILENT for asker in ("iris1", "iris2")}
    faults = gossip_problems(with_gossip_ports(cluster(), blocked))
    assert faults.keys() == {"gossip-tcp", "gossip-udp"}
    assert "iris3 does not answer iris1, iris2 on TCP and UDP port 7946 (no" in faults["gossip-tcp"].text
    assert faults["gossip-tcp"].advice.startswith("open TCP and UDP port 7946 on iris3")
    assert str(faults["gossip-udp"].text) == str(faults["gossip-tcp"].text), "it is one problem"
    assert len(overview(with_gossip_ports(cluster(), blocked)).problems) == 1
    blocked["iris1", "iris3"] = {"udp": "no answer"}
    faults = gossip_problems(with_gossip_ports(cluster(), blocked))
    assert faults["gossip-udp"].advice.startswith("open UDP port 7946 on iris3")


def test_a_speaker_with_another_port_is_named_and_not_the_others() -> None:
    """iris2 uses 7947, and tests the others there.  Unless it reports that port, a firewall is blamed."""
    refused = {"tcp": "Connection refused", "udp": "Connection refused"}
    pairs = {(asker, "iris2"): refused for asker in ("iris1", "iris3")}
    pairs |= {("iris2", target): refused | {"port": 7947} for target in ("iris1", "iris3")}
    state = with_gossip_ports(cluster(), pairs)
    (rejected,) = overview(state).problems
    assert str(rejected.text).startswith("iris2 does not answer")
    assert "its speaker listens, so a firewall" in rejected.text
    (problem,) = overview(with_own_member(state, "iris2", port=7947)).problems
    assert str(problem.text).endswith("its speaker uses port 7947")
    assert "METALLB_ML_BIND_PORT" in problem.remedy


def with_own_member(state: ClusterState, name: str, **fields: Any) -> ClusterState:
    """Change what the speaker on a node says about its own gossip."""

    def members(here: str) -> tuple[SpeakerMember, ...]:
        usual = state.speaker_reports[here].members
        return tuple(
            msgspec.structs.replace(each, **fields) if each.name == here == name else each for each in usual
        )

    return change_documents(state, members=members)


def test_silence_on_the_gossip_port_is_not_always_a_firewall() -> None:
    silent = {(asker, "iris3"): SILENT for asker in ("iris1", "iris2")}
    state = with_gossip_ports(cluster(), silent)
    port_in_use = {"iris3": DataPlaneStatus(gossip_problem="the port is in use")}
    node_is_silent = with_gossip_ports(cluster(), dict.fromkeys(silent, SILENT | {"node_answers": False}))
    for broken, cause in (
        (
            change_documents(state, dataplane=lambda node: port_in_use.get(node, DataPlaneStatus())),
            "the port is in use",
        ),
        (with_own_member(state, "iris3", address="192.0.2.42"), "its speaker has the address 192.0.2.42"),
        (node_is_silent, "the cause is unknown"),
    ):
        (problem,) = overview(broken).problems
        assert cause in problem.text
        assert "open" not in problem.remedy


def test_a_node_that_got_another_address_is_not_down() -> None:
    silent = {(asker, "iris3"): SILENT | {"node_answers": False} for asker in ("iris1", "iris2")}
    state = with_gossip_ports(cluster(dead=["iris3"]), silent)
    *others, last = state.speakers
    moved = replace(last, pod=replace(last.pod, ip="192.0.2.42", ready=True))
    (problem,) = overview(replace(state, speakers=(*others, moved))).problems
    assert str(problem.text).startswith("its address has changed from 192.0.2.1 to 192.0.2.42")


def test_there_is_no_advice_about_a_deleted_node() -> None:
    gone = PortCheck("gone", "192.0.2.9", 7946, node_answers=True, **SILENT)  # only gossip knows this node
    state = with_host(cluster(), "iris1", gossip=(gone,))
    dead = SpeakerMember("gone", "192.0.2.9", 7946, "dead")
    assert (
        overview(change_documents(state, members=(*state.speaker_reports["iris1"].members, dead))).problems
        == ()
    )


def test_a_node_that_is_down_and_a_speaker_that_does_not_run() -> None:
    for answers, expected, words in ((False, "error", "answers on no port"), (True, "error", "is not ready")):
        silent = {(asker, "iris3"): SILENT | {"node_answers": answers} for asker in ("iris1", "iris2")}
        (problem,) = overview(with_gossip_ports(cluster(dead=["iris3"]), silent)).problems
        assert (problem.about, problem.severity) == ("iris3", expected)
        assert words in problem.text


def test_another_gossip_key_is_no_closed_port() -> None:
    pairs = [("iris1", "iris2"), ("iris2", "iris1"), ("iris3", "iris2"), ("iris2", "iris3")]
    other = {key: {"other_key": True, "udp": SILENT["udp"]} for key in pairs}
    (check,) = gossip_problems(with_gossip_ports(cluster(), other)).values()
    assert (check.name, check.state) == ("gossip-key", "fail")
    assert "of iris2 is not that of iris1, iris3" in check.text
    assert check.advice.endswith(": kubectl -n metallb-system delete pod speaker-iris2")


# Both signs show that packets from iris2 still arrive at iris1: its SYNs, or its ARP requests.
@pytest.mark.parametrize("sign", ["is_heard", "is_neighbour"])
def test_the_direction_in_which_packets_get_lost(sign: str) -> None:
    lost = SILENT | {"node_answers": False}
    one_way = {("iris1", "iris2"): lost | {sign: True}, ("iris2", "iris1"): lost}
    (check,) = gossip_problems(with_gossip_ports(cluster(), one_way)).values()
    assert (check.name, check.state) == ("gossip-path", "fail")
    assert "packets from iris1 do not reach iris2" in check.text
    (check,) = gossip_problems(with_gossip_ports(cluster(), dict.fromkeys(one_way, lost))).values()
    assert "no packet arrives between iris1 and iris2" in check.text


def test_a_smaller_mtu_is_named_with_its_interface() -> None:
    # Packets of this size get lost, while small ones arrive.
    lost = {(asker, "iris2"): {"lost_size": 9000} for asker in ("iris1", "iris3")}
    state = with_gossip_ports(cluster(), lost)
    (second,) = (speaker.host for speaker in state.speakers if speaker.node == "iris2" and speaker.host)
    small = with_host(
        state,
        "iris2",
        gossip=second.gossip,
        interfaces=(SpeakerInterface("eth0", up=True, mtu=1500),),
        routes=(KernelRoute("192.0.2.0/24", "eth0"),),  # so eth0 leads to the other speakers
    )
    check = only_problem(doctor_checks(small), "mtu")
    assert "packets of 9000 bytes from iris1, iris3 do not reach iris2" in check.text
    assert check.advice == "eth0 has an MTU of 1500; on iris2: ip link set eth0 mtu 9000"
    assert "switch" in only_problem(doctor_checks(state), "mtu").text


def with_pod(state: ClusterState, name: str, **fields: Any) -> ClusterState:
    """Return the cluster with a speaker whose pod is not ready and does not answer."""
    speakers = tuple(
        replace(each, pod=replace(each.pod, ready=False, **fields), document=None, host=None, error="refused")
        if each.node == name
        else each
        for each in state.speakers
    )
    return replace(state, speakers=speakers)


def test_a_speaker_that_is_being_updated_is_no_problem() -> None:
    """A pod may be unready for 120 s after a change, unless it has restarted more than 3 times."""
    state = cluster()
    just_now, long_ago = format_time(state.read_at - 5), format_time(state.read_at - 500)
    for fields, expected in (
        ({"changed": just_now}, "ok"),
        ({"changed": long_ago, "terminating": True}, "ok"),
        ({"changed": long_ago}, "fail"),
        ({"changed": just_now, "restarts": 9}, "fail"),
    ):
        assert worst_states(doctor_checks(with_pod(state, "iris2", **fields)))["speakers"] == expected


def test_versions_may_differ_during_an_update() -> None:
    """They may differ for 600 s after the start of the newest speaker."""
    for uptime, expected in ((60.0, None), (3600.0, "warn")):
        state = change_documents(
            cluster(),
            version=lambda node: "2" if node == "iris1" else "1",
            controlplane=lambda node, new=uptime: ControlPlaneStatus(uptime=new if node == "iris1" else 1e5),
        )
        assert worst_states(doctor_checks(state)).get("versions") == expected


def test_a_node_without_disk_space_and_a_renamed_node() -> None:
    state = cluster()
    full = replace(state.nodes["iris1"], pressures=("DiskPressure",))
    check = only_problem(doctor_checks(replace(state, nodes={**state.nodes, "iris1": full})), "pressure")
    assert "iris1 has no free disk space (DiskPressure)" in check.text
    new = replace(state.nodes["iris1"], internal_ips=("192.0.2.7",))
    old = replace(new, name="old", ready=False)
    check = only_problem(
        doctor_checks(replace(state, nodes={**state.nodes, "iris1": new, "old": old})), "node-names"
    )
    assert check.command == "kubectl delete node old"  # it has the address of iris1


def test_a_network_policy_that_admits_no_client() -> None:
    state = cluster()
    (service,) = state.services.values()
    selected = replace(state, services={service.key: replace(service, selector={"app": "web"})})
    pods = {"podSelector": {"matchLabels": {"app": "web"}}}
    inside = {"ingress": [{"from": [{"podSelector": {}}]}]}
    outside = {"ingress": [{"from": [{"ipBlock": {"cidr": "0.0.0.0/0"}}]}]}
    for policies, expected in (
        ([network_policy(**pods)], "warn"),
        ([network_policy(podSelector={}, policyTypes=["Ingress"], **inside)], "warn"),
        ([network_policy(**pods), network_policy(**pods, **outside)], "ok"),
        ([network_policy(**pods, ingress=[{}])], "ok"),
        ([network_policy(**pods, policyTypes=["Egress"])], "ok"),
        ([network_policy(podSelector={"matchLabels": {"app": "other"}})], "ok"),
    ):
        checks = doctor_checks(replace(selected, surroundings=Surroundings(policies=tuple(policies))))
        (check,) = (each for each in checks if each.name == "network-policy")
        assert check.state == expected, policies
        assert expected == "ok" or "default/closed" in check.text  # the name from `network_policy`


# The arguments of `cluster`, the check that looks at them, and its expected state.
CLUSTER_FAULTS: Mapping[str, tuple[dict[str, Any], str, str]] = {
    "no CRDs": ({"unknown_kinds": ("ipaddresspools",)}, "crds", "fail"),
    "no pools": ({"pools": {}}, "pools", "warn"),
    "bad pool": ({"pools": {"p": pool_object("p", "10.0.0.9-10.0.0.1")}}, "configuration", "fail"),
    "no advertisement": ({"l2_advertisements": ()}, "advertisements", "warn"),
    "other pool": ({"l2_advertisements": (ad_object(ipAddressPools=["x"]),)}, "advertisements", "warn"),
    "no controller": ({"controllers": ()}, "controller", "fail"),
    "no speakers": ({"speakers": ()}, "speakers", "fail"),
    "node in pool": (  # the default pool is 10.20.30.0/24
        {"nodes": {"iris1": replace(node("iris1"), internal_ips=("10.20.30.9",))}}, "duplicates", "fail",
    ),
}  # fmt: skip


@pytest.mark.parametrize("fault", CLUSTER_FAULTS)
def test_a_fault_of_the_cluster(fault: str) -> None:
    fields, name, state = CLUSTER_FAULTS[fault]
    assert worst_states(doctor_checks(cluster(**fields)))[name] == state


def test_two_services_with_one_address_and_no_sharing_key() -> None:
    assert (
        worst_states(doctor_checks(cluster({"a": ("10.20.30.1",), "b": ("10.20.30.1",)})))["duplicates"]
        == "fail"
    )


def test_a_vip_that_no_node_answers_for() -> None:
    assert worst_states(doctor_checks(cluster(answering={})))["answers"] == "fail"  # no ARP replies


def test_the_controller_is_not_called_missing_if_the_user_may_not_list_pods() -> None:
    state = cluster({"web": ()}, speakers=(), controllers=(), read_errors={"pods": "forbidden"})
    check = only_problem(doctor_checks(state), "services")
    assert str(check.text) == "default/web: no address: the controller could not be asked: forbidden"


def test_a_misspelt_annotation() -> None:
    state = cluster()
    (service,) = state.services.values()
    wrong = replace(service, annotations={"metallb.universe.tf/loadbalancer-ips": WEB})
    check = only_problem(doctor_checks(replace(state, services={service.key: wrong})), "annotations")
    assert str(check.text).startswith(
        'default/web: annotation "metallb.universe.tf/loadbalancer-ips" is unknown'
    )
    assert "metallb.io/loadBalancerIPs" in check.text


def test_a_drain_annotation_that_is_no_address() -> None:
    state = cluster()
    wrong = replace(state.nodes["iris1"], drain_fault="annotation crier.dev/drain: 'x' is not an address")
    check = only_problem(doctor_checks(replace(state, nodes={**state.nodes, "iris1": wrong})), "annotations")
    assert "iris1" in check.text


def test_another_load_balancer_that_replaces_the_addresses() -> None:
    """The controller's Event counts for 600 s, but only while the status has a foreign address."""
    state = cluster()
    text = "kube-vip undid 3 writes of this Service's status or annotations.  The next write waits 10 s."
    web = state.services["default/web"]
    foreign = replace(web, ingress_ips=("192.0.2.99",))
    for service, age, expected in (
        (web, 5, False), (web, 60, False), (foreign, 60, True), (foreign, 6000, False),
    ):  # fmt: skip
        seen = event("default/web", "StatusOverwritten", text, format_time(state.read_at - age))
        found = [
            each
            for each in doctor_checks(replace(state, events=(seen,), services={service.key: service}))
            if each.name == "other-load-balancer"
        ]
        assert bool(found) == expected, (service.ingress_ips, age)
        for check in found:
            assert (
                "default/web: another load balancer writes its status: kube-vip undid 3 writes" in check.text
            )
            assert "loadBalancerClass" in check.advice


def test_the_controller_passes_the_summary_of_its_event() -> None:
    # The controller's Event for 3 undone writes and a pause of 10 s.  Its `facts` count, not its message.
    state, written = cluster(), status_overwritten("default/web", 3, "kube-vip", 10)
    state = replace(state, services={"default/web": replace(state.services["default/web"], ingress_ips=())})
    seen = event(
        written.service,
        written.reason,
        "other words",
        format_time(state.read_at),
        facts={WHY: written.summary},
    )
    assert (
        "kube-vip undid 3 writes"
        in only_problem(doctor_checks(replace(state, events=(seen,))), "other-load-balancer").text
    )


def test_a_mistake_in_a_pool_is_no_other_load_balancer() -> None:
    """An Event of 60 s ago needs a foreign address.  An address whose pool is invalid is not foreign."""
    state = cluster(pools={"default": pool_object("default", "10.20.30.9-10.20.30.1")})
    old = event(
        "default/web", "StatusOverwritten", "kube-vip undid 3 writes", format_time(state.read_at - 60)
    )
    assert "other-load-balancer" not in worst_states(doctor_checks(replace(state, events=(old,))))


def test_a_vip_that_namespaces_share() -> None:
    state = cluster({"a": (WEB,), "b": (WEB,)})
    sharing = {"metallb.io/allow-shared-ip": "key"}
    a, b = (replace(service, annotations=sharing) for service in state.services.values())
    b = replace(b, namespace="tenant")
    check = only_problem(doctor_checks(replace(state, services={a.key: a, b.key: b})), "sharing")
    assert str(check.text) == f"Services of several namespaces share {WEB}: default/a, tenant/b"


def test_a_local_service_without_a_pod_on_the_node_of_its_shared_vip() -> None:
    # `local`: the Service has the policy Local, and its only pod on this node.  `owners`: the VIP's node.
    state = cluster({"a": (WEB,), "b": (WEB,)}, local={"a": "iris1", "b": "iris2"}, owners={WEB: "iris1"})
    text = str(only_problem(doctor_checks(state), "sharing").text)
    assert text.startswith("default/b has the policy Local, but no pod on iris1")


def test_refused_real_time_priority() -> None:
    assert (
        "iris1"
        in only_problem(doctor_checks(with_host(cluster(), "iris1", realtime_refused=True)), "realtime").text
    )


def test_nothing_is_ok_that_no_speaker_has_confirmed() -> None:
    checks = worst_states(doctor_checks(cluster(silent=NODES)))
    assert checks["answers"] == checks["duplicates"] == checks["nodes"] == "skipped"


def test_an_annotation_that_is_written_as_a_label() -> None:
    state = cluster()
    wrong = replace(state.services["default/web"], labels={"metallb.io/loadBalancerIPs": WEB})
    check = only_problem(doctor_checks(replace(state, services={wrong.key: wrong})), "annotations")
    assert check.advice.startswith("move it to metadata.annotations")


def test_the_configmap_of_an_old_metallb() -> None:
    state = cluster({}, pools={}, surroundings=Surroundings(has_old_configuration=True))
    assert "MetalLB 0.12" in only_problem(doctor_checks(state), "pools").text


def test_an_external_ip_that_no_node_answers_for() -> None:
    state = cluster()
    web = replace(state.services["default/web"], external_ips=(WEB, "192.0.2.170"))
    check = only_problem(doctor_checks(replace(state, services={web.key: web})), "external-ips")
    assert str(check.text) == "default/web: Crier does not announce 192.0.2.170 of its spec.externalIPs"


def test_a_service_without_a_selector_is_advised_to_get_an_endpoint_slice() -> None:
    state = cluster({"web": (WEB,), "other": ("10.20.30.2",)})  # these Services have no selector
    # The speakers' reason for not announcing `web`, whose EndpointSlice the next line removes.
    why = HinderedServices("no endpoint is ready", services=("default/web",), fix="START_PODS")
    state = change_documents(replace(state, slices=state.slices[1:]), unannounced=(why,), vips=())
    assert any("create an EndpointSlice" in check.advice for check in doctor_checks(state))


def test_a_cluster_without_kube_proxy_hears_nothing_about_its_modes() -> None:
    state = cluster()
    for name in NODES:
        state = with_host(state, name, kube_proxy="")
    (check,) = (each for each in doctor_checks(state) if each.name == "kube-proxy")
    assert check.state == "ok"
    assert "network plugin" in check.text


def test_every_declared_check_runs() -> None:
    """If this fails, add the new module to `ALL_CHECKS`."""
    names = pkgutil.walk_packages(check_modules.__path__, f"{check_modules.__name__}.")
    members = (member for each in names for member in vars(importlib.import_module(each.name)).values())
    assert {member for member in members if isinstance(member, DeclaredCheck)} == set(ALL_CHECKS)


def test_findings_are_joined_only_if_nothing_but_the_remedy_differs() -> None:
    fault = Finding("error", "drops packets", Remedy("look at a"), evidence="3 so far")
    found = {"a": fault, "b": replace(fault, remedy=Remedy("look at b")), "c": replace(fault, evidence="")}
    both, other = merge_findings("Node", found.items())  # a, b and c are the names of Nodes
    assert (both.subject_names("Node"), both.remedy) == (("a", "b"), fault.remedy)
    assert (other.subject_names("Node"), other.evidence) == (("c",), "")
