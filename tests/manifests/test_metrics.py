"""Checks that /metrics has the metrics that MetalLB's and Crier's dashboards and alerts use.

`CONTROLLER` and `SPEAKER` have MetalLB's metrics as {name: (kind, labels)}; `NATIVE` and `FRR` add those of
each BGP backend.  `RULES` and `DASHBOARD` are the Helm chart's alerts and Grafana dashboard.  `expressions`
yields the name and the PromQL of each alert and panel.  `keep` in a name means connection persistence.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import yaml

from allocator.status.metrics import registry
from crier.ops import process_metrics
from crier.ops.containment import Failures
from crier.ops.metrics import Registry
from speaker.controlplane.bgp import metrics
from speaker.features.clients.feature import ClientHealth
from speaker.features.egress.report import list_metrics
from speaker.features.incidents.feature import IncidentWitness
from speaker.features.persistence.report import Report
from speaker.features.serving.feature import ServingTests
from speaker.ipc.dataplane_state import DataPlaneState
from speaker.ipc.messages import DataPlaneEvent, Hello
from speaker.metrics import Metrics
from tests.manifests import helm
from tests.manifests.metrics import (
    ALERTS,
    CONTROLLER,
    DASHBOARD,
    RULES,
    SPEAKER,
    expressions,
    promtool,
)
from tests.speaker.controlplane.lab import settings

NATIVE = {
    "metallb_bgp_session_up": ("gauge", ("peer",)),
    "metallb_bgp_updates_total": ("counter", ("peer",)),
    "metallb_bgp_announced_prefixes_total": ("gauge", ("peer",)),
    "metallb_bgp_pending_prefixes_total": ("gauge", ("peer",)),
}
_PEER_VRF = ("peer", "vrf")
FRR = {
    "metallb_bgp_session_up": ("gauge", _PEER_VRF),
    "metallb_bgp_announced_prefixes_total": ("gauge", _PEER_VRF),
    **{
        f"metallb_bgp_{name}": ("counter", _PEER_VRF)
        for name in [
            "updates_total",
            "opens_sent",
            "opens_received",
            "notifications_sent",
            "updates_total_received",
            "keepalives_sent",
            "keepalives_received",
            "route_refresh_sent",
            "total_sent",
            "total_received",
        ]
    },
    "metallb_bfd_session_up": ("gauge", _PEER_VRF),
    **{
        f"metallb_bfd_{name}": ("counter", _PEER_VRF)
        for name in [
            "control_packet_input",
            "control_packet_output",
            "echo_packet_input",
            "echo_packet_output",
            "session_up_events",
            "session_down_events",
            "zebra_notifications",
        ]
    },
}


def speaker(native: bool = True, *, keeping: bool = False) -> Metrics:
    """Return the metrics of a speaker without BGP sessions.  `keeping`: also those of the features."""
    dataplane = DataPlaneState(
        Hello(protocol=1, node="n", generation=0, membership=True, controlplane_starts=1)
    )
    unused: Any = None
    rules = (
        (
            *Report(settings(), dataplane, unused).metrics(),
            *list_metrics(unused),
            *ServingTests.list_metrics(unused),
            *ClientHealth(Mock(), Mock()).list_metrics(),
            *IncidentWitness(Mock(settings=settings())).list_metrics(),
        )
        if keeping
        else ()
    )
    more = [*metrics.families(list, native=native), *process_metrics.families("crier_speaker_dataplane")]
    return Metrics("n", dataplane, more=[*more, *rules, Failures().metric])


def controller() -> Registry:
    class Nobody:
        def __getattr__(self, name: str) -> Any:
            raise AssertionError(f"{name} is read before the first scrape")

    return registry(Nobody())  # type: ignore[arg-type]


def table(found: Registry) -> Mapping[str, tuple[str, tuple[str, ...]]]:
    return {name: (family.kind, tuple(family.labels)) for name, family in found._families.items()}


@pytest.mark.parametrize(
    ("found", "wanted"),
    [
        (table(controller()), CONTROLLER),
        (table(speaker().registry), SPEAKER | NATIVE),
        (table(speaker(native=False).registry), SPEAKER | FRR),
    ],
    ids=["controller", "speaker, native", "speaker, frr"],
)
def test_metallbs_metrics(
    found: Mapping[str, tuple[str, tuple[str, ...]]], wanted: Mapping[str, tuple[str, tuple[str, ...]]]
) -> None:
    assert {name: found.get(name) for name in wanted} == wanted
    beyond = {name for name in found if not name.startswith("crier_")} - set(wanted)
    assert all(name.startswith(("metallb_bgp_", "metallb_bfd_", "process_")) for name in beyond), beyond


def test_our_metrics_have_our_prefix_and_a_help_text() -> None:
    for found in (controller(), speaker().registry):
        for family in found._families.values():
            assert family.name.startswith(("metallb_", "crier_", "process_"))
            assert family.help.endswith(".")


# ------------------------------------------------------------------------------ alerts and dashboard


@pytest.mark.parametrize(("name", "expression"), [*expressions()])
def test_the_dashboard_reads_existing_metrics(name: str, expression: str) -> None:
    printed = {**table(controller()), **table(speaker(keeping=True).registry)}
    read = set(re.findall(r"\b(?:metallb|crier)_[a-z0-9_]+", expression))
    assert read <= printed.keys(), f"{name} reads a metric that does not exist"
    assert read
    own = {"pod", "job", "namespace", "instance"}  # Prometheus adds these
    labels = {label for metric in read for label in printed[metric][1]} | own
    for grouped in re.findall(r"\b(?:by|on) ?\(([a-z, ]*)\)", expression):
        assert {each.strip() for each in grouped.split(",") if each.strip()} <= labels, expression


def test_metallbs_alerts_are_all_there() -> None:
    assert ALERTS.keys() >= {
        "MetalLBStaleConfig", "MetalLBConfigNotLoaded", "MetalLBAddressPoolExhausted",
        "MetalLBBGPSessionDown",
        *(f"MetalLBAddressPoolUsage{percent}Percent" for percent in (75, 85, 95)),
    }  # fmt: skip


CONFLICTS = 'crier_vip_conflicts_total{ip="192.0.2.1",mac="m",instance="a"}'
CONFLICT_EVENTS = 'crier_speaker_events_total{what="conflict",instance="a"}'
EXPECTED = 'crier_controller_vip_expected{service="default/web",ip="192.0.2.1"}'
BY_LAYER2 = 'metallb_speaker_announced{ip="192.0.2.1",protocol="layer2",instance="a"}'
BY_BGP = 'metallb_speaker_announced{ip="192.0.2.1",protocol="bgp",instance="a"}'
NOT_ANNOUNCED = {"service": "default/web", "ip": "192.0.2.1", "severity": "critical"}

# For each alert: series in promtool's notation ("0+5x20" starts at 0 and adds 5 in each of 20 minutes, and
# "_" is no sample), and the labels with which it must fire.  A comma in the key begins the name of a variant.
TIMES: dict[str, dict[str, Any]] = {
    "CrierServiceNotAnnounced, no speaker": {"series": {EXPECTED: "1x20"}, "labels": NOT_ANNOUNCED},
    "CrierServiceNotAnnounced, only another node has a session": {
        "series": {
            EXPECTED: "1x20",
            BY_BGP: "1x20",
            'metallb_bgp_session_up{instance="a"}': "0x20",
            'metallb_bgp_session_up{instance="b"}': "1x20",
        },
        "labels": NOT_ANNOUNCED,
    },
    "CrierNodeDown": {  # one alert for all pods
        "series": {f'crier_speaker_silence_seconds{{peer="c",pod="{pod}"}}': "_x13 40+60x5" for pod in "ab"},
        "labels": {"peer": "c", "severity": "info"},
    },
    "CrierFlapping": {  # one alert for all pods
        "series": {f'crier_speaker_recent_silences{{peer="c",pod="{pod}"}}': "3x20" for pod in "ab"},
        "labels": {"peer": "c", "severity": "warning"},
    },
    "CrierNodeFailsTests": {  # one alert for both testers
        "series": {f'crier_speaker_failing_vips{{failing_node="c",pod="{pod}"}}': "3x20" for pod in "ab"},
        "labels": {"failing_node": "c", "severity": "warning"},
    },
    "CrierNoDefaultGateway": {  # not for c, which has no VIP, nor for IPv6, which a does not announce
        "series": {
            BY_LAYER2.replace("}", ',node="n"}'): "1x20",
            **{
                f'crier_speaker_default_gateway_up{{family="{family}",instance="{name}"}}': f"{works}x20"
                for family in ("IPv4", "IPv6")
                for name, works in ("a0", "b1", "c0")
            },
        },
        "labels": {"family": "IPv4", "instance": "a", "node": "n", "severity": "warning"},
    },
    "CrierLoopLate": {
        "series": {'crier_speaker_dataplane_loop_late_p99_seconds{pod="a"}': "0 1 " * 10 + "0"},
        "labels": {"pod": "a", "severity": "warning"},
    },
    "CrierMembersMissing": {  # a speaker reaches fewer members than there are speakers
        "series": {
            'crier_speaker_members_reachable{pod="a"}': "3x20",
            'crier_speaker_members_reachable{pod="b"}': "3x20",
            'crier_speaker_members_reachable{pod="c"}': "2x20",
        },
        "labels": {"pod": "c", "severity": "warning"},
    },
    "CrierAddressConflict": {
        "series": {CONFLICTS: "0+1x20", CONFLICT_EVENTS: "0+1x20"},
        "labels": {"ip": "192.0.2.1", "mac": "m", "severity": "critical"},
    },
    "CrierAddressConflict, once": {
        "series": {CONFLICTS: "_x9 1x10", CONFLICT_EVENTS: "0x8 1x10"},
        "labels": {"ip": "192.0.2.1", "mac": "m", "severity": "critical"},
    },
    "CrierInternalError": {  # one alert for all pods
        "series": {f'crier_failed_parts{{part="egress",pod="{pod}"}}': "1x20" for pod in "ab"},
        "labels": {"part": "egress", "severity": "warning"},
    },
    "CrierSpeakerDown": {
        "series": {
            'up{container="speaker",namespace="lb",pod="a"}': "0x20",
            'up{container="speaker",namespace="lb",pod="b"}': "1x20",
            'up{container="speaker",namespace="music",pod="c"}': "0x20",  # not Crier's: no controller there
            'crier_controller_leading{namespace="lb"}': "1x20",
        },
        "labels": {"container": "speaker", "namespace": "lb", "pod": "a", "severity": "warning"},
    },
    "CrierConnectionsNotKept": {  # enabled, but not working; "a0" is pod a with the value 0
        "series": {
            **{f'crier_keep_working{{pod="{pod}"}}': f"{works}x20" for pod, works in ("a0", "b1", "c0")},
            **{f'crier_keep_enabled{{pod="{pod}"}}': f"{is_on}x20" for pod, is_on in ("a1", "b1", "c0")},
        },
        "labels": {"pod": "a", "severity": "warning"},
    },
    "CrierConnectionLimit": {  # a table of flows in the kernel is full
        "series": {'crier_keep_set_full_total{pod="a",set="mine"}': "0+5x20"},
        "labels": {"pod": "a", "severity": "warning"},
    },
    "CrierConnectionLimit, searches": {
        "series": {'crier_keep_searches_refused_total{pod="a"}': "0+5x20"},
        "labels": {"pod": "a", "severity": "warning"},
    },
    "CrierConnectionsReset": {  # one alert for all pods
        "series": {
            f'crier_speaker_dead_node_connections_total{{action="{action}",pod="{pod}"}}': "0x9 3x10"
            for action, pod in (("reset", "a"), ("prompted", "b"))
        },
        "labels": {"severity": "warning"},
    },
    "CrierEgressProblem": {  # one alert for all pods
        "series": {f'crier_egress_problems{{kind="no_path",pod="{pod}"}}': "1x20" for pod in "ab"},
        "labels": {"kind": "no_path", "severity": "warning"},
    },
    "CrierEgressPortsLow": {  # above 80 %, unless the speaker has no source ports at all
        "series": {
            f'crier_egress_{name}{{address="192.0.2.1",pod="{pod}"}}': f"{value}x20"
            for pod, ports, used in (("a", 1000, 900), ("b", 1000, 700), ("without-pods", 0, 5))
            for name, value in (("ports", ports), ("ports_used", used))
        },
        "labels": {"address": "192.0.2.1", "pod": "a", "severity": "warning"},
    },
    "CrierNoController": {"series": {}, "labels": {"severity": "critical"}},
    "CrierVipAnomaly": {
        "series": {'crier_vip_anomaly{ip="192.0.2.1",what="unanswered",pod="a"}': "1x20"},
        "labels": {"ip": "192.0.2.1", "what": "unanswered", "severity": "critical"},
    },
    "MetalLBAddressPoolExhausted": {
        "series": {
            'metallb_allocator_addresses_in_use_total{pool="p",pod="c"}': "4x20",
            'metallb_allocator_addresses_total{pool="p",pod="c"}': "4x20",
        },
        "labels": {"pool": "p", "pod": "c", "severity": "critical"},
    },
    "MetalLBBGPSessionDown": {
        "series": {'metallb_bgp_session_up{peer="192.0.2.9:179",pod="a"}': "0x20"},
        "labels": {"peer": "192.0.2.9:179", "pod": "a", "severity": "critical"},
    },
}


@pytest.mark.system
@pytest.mark.parametrize("name", TIMES)
def test_alerts_fire(name: str, tmp_path: Path) -> None:
    """After 15 minutes, exactly one alert of this name fires, with the labels in its texts."""
    case, alert = TIMES[name], name.partition(",")[0]
    rule = ALERTS[alert]
    expected = {"exp_labels": case["labels"]}
    # the texts are Go templates; the test fills in their labels
    texts = dict(rule["annotations"])
    for key, text in texts.items():
        for label, value in case["labels"].items():
            text = text.replace(f"{{{{ $labels.{label} }}}}", value)
        texts[key] = text
    expected["exp_annotations"] = texts
    check = {"eval_time": "15m", "alertname": alert, "exp_alerts": [expected]}
    check_rules(case["series"], tmp_path, alert_rule_test=[check])


def check_rules(series: Mapping[str, str], directory: Path, rules: object = RULES, **checks: object) -> None:
    """Let promtool evaluate all rules each minute, and run these checks."""
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, **checks}
    document = {"rule_files": ["rules.yaml"], "evaluation_interval": "1m", "tests": [test]}
    (directory / "rules.yaml").write_text(yaml.safe_dump(rules), encoding="utf-8")
    (directory / "test.yaml").write_text(yaml.safe_dump(document), encoding="utf-8")
    done = promtool("test", "rules", str(directory / "test.yaml"))
    assert done.returncode == 0, done.stdout + done.stderr


def check_number_of_alerts(series: Mapping[str, str], number: int, directory: Path) -> None:
    """Check how many alerts fire within half an hour, beside a controller that leads."""
    fired = 'count(count_over_time(ALERTS{alertstate="firing"}[30m])) or vector(0)'
    check = {"expr": fired, "eval_time": "30m", "exp_samples": [{"labels": "{}", "value": number}]}
    check_rules({"crier_controller_leading": "1x30", **series}, directory, promql_expr_test=[check])


SHORT_GAP, LONG_GAP = "1x12 stale 1x17", "1x5 stale _x14 1x10"
HARMLESS: dict[str, dict[str, str]] = {
    "a gap after an old conflict": {CONFLICTS: SHORT_GAP, CONFLICT_EVENTS: SHORT_GAP},
    "a long gap after an old conflict": {CONFLICTS: LONG_GAP, CONFLICT_EVENTS: LONG_GAP},
    "a gap of the only speaker": {EXPECTED: "1x30", BY_LAYER2: SHORT_GAP},
    "a gap of the controller": {
        EXPECTED: SHORT_GAP,
        "crier_controller_leading": SHORT_GAP,
        BY_LAYER2: "1x30",
    },
    "a long gap of a speaker that gossip reaches": {
        EXPECTED: "1x30",
        BY_LAYER2: LONG_GAP,
        'crier_speaker_members_reachable{instance="a"}': "2x5 stale _x14 2x10",
        'crier_speaker_members_reachable{instance="b"}': "2x30",
    },
    "a speaker that Prometheus has never reached, but whose ARP replies arrive": {
        EXPECTED: "1x30",
        'crier_vip_answered_by{ip="192.0.2.1",node="a",instance="b"}': "1x30",
        'crier_speaker_members_reachable{instance="b"}': "2x30",
    },
    "a Service that has never had a pod": {EXPECTED.replace("expected", "without_pods"): "1x30"},
    "a deleted Service": {EXPECTED: "1x9 stale", BY_LAYER2: "1x9 stale"},
    "UDP flows that go to another pod": {
        'crier_speaker_dead_node_connections_total{action="moved"}': "0+1x30"
    },
    "BGP with FRR": {
        EXPECTED: "1x30",
        BY_BGP: "1x30",
        'metallb_bgp_session_up{instance="a",vrf="red"}': "1x30",
    },
    "a pause that a scrape catches": {'crier_speaker_silence_seconds{peer="c"}': "_x5 8 stale"},
    "a rolling reboot": {
        f'crier_speaker_recent_silences{{peer="{peer}",pod="{pod}"}}': "1x30"
        for peer in "abc"
        for pod in "abc"
    },
    "a long rolling update": {
        **{f'crier_speaker_members_reachable{{pod="{pod}"}}': "2x30" for pod in ("a", "ended", "new")},
        'crier_speaker_dataplane_start_time_seconds{pod="new"}': "0+60x30",
    },
    "a self-check before the first announcement": {'crier_vip_anomaly{what="unanswered"}': "1 1 1 stale"},
    "no gossip": {f'crier_speaker_members_reachable{{pod="{pod}"}}': "0x30" for pod in "ab"},
    "two installations": {f'crier_speaker_members_reachable{{namespace="{name}"}}': "1x30" for name in "ab"},
    "one late moment": {"crier_speaker_dataplane_loop_late_p99_seconds": "0x5 1 0x24"},
    "the pools of the former and the new leader": {
        f'metallb_allocator_addresses_{name}{{pool="p",pod="{pod}"}}': values
        for name, values in (("total", "4x30"), ("in_use_total", "1x30"))
        for pod in "ab"
    },
}


@pytest.mark.system
@pytest.mark.parametrize("name", HARMLESS)
def test_no_alert_fires(name: str, tmp_path: Path) -> None:
    check_number_of_alerts(HARMLESS[name], 0, tmp_path)


OF_CONTROLLER = {"crier_controller_leading": "1x30", EXPECTED: "1x30"}
OF_SPEAKERS = {BY_LAYER2: "1x30", 'crier_speaker_members_reachable{instance="a"}': "1x30"}


@pytest.mark.system
@pytest.mark.usefixtures("helm_program")
@pytest.mark.parametrize(
    ("values", "series", "alert"),
    [
        ({"speaker": {"enabled": False}}, OF_CONTROLLER, ""),
        ({"speaker": {"enabled": False}}, {}, "CrierNoController"),
        ({"controller": {"enabled": False}}, OF_SPEAKERS, ""),
        ({"controller": {"replicas": 0}}, OF_SPEAKERS, ""),
        ({"controller": {"enabled": False}, "speaker": {"enabled": False}}, {}, ""),
        ({}, OF_CONTROLLER, "CrierServiceNotAnnounced"),
        ({}, OF_SPEAKERS, "CrierNoController"),
    ],
)
def test_only_a_component_that_should_run_is_missed(
    values: dict[str, Any], series: dict[str, str], alert: str, tmp_path: Path
) -> None:
    documents = helm.render({**values, "prometheus": {"prometheusRule": {"enabled": True}}}, tmp_path)
    (rules,) = (document["spec"] for document in documents if document["kind"] == "PrometheusRule")
    samples = [{"labels": f'{{alertname="{alert}"}}', "value": 1}] if alert else []
    check = {"expr": "group by (alertname) (ALERTS)", "eval_time": "30m", "exp_samples": samples}
    check_rules(series, tmp_path, rules, promql_expr_test=[check])


@pytest.mark.system
def test_an_outage_of_all_services_gives_a_limited_number_of_alerts(tmp_path: Path) -> None:
    series = {f'crier_controller_vip_expected{{ip="192.0.2.{host}"}}': f"{host}x30" for host in range(1, 150)}
    check_number_of_alerts(series, 100, tmp_path)


@pytest.mark.system
def test_prometheus_takes_the_rules_and_the_page(tmp_path: Path) -> None:
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(RULES), encoding="utf-8")
    done = promtool("check", "rules", str(tmp_path / "rules.yaml"))
    assert done.returncode == 0, done.stdout + done.stderr
    page = speaker()
    page.count(DataPlaneEvent(0.0, "conflict", "192.0.2.1", mac='"\\\n'))  # a label that needs escaping
    # Status 3 only means that names break Prometheus's conventions, as some of MetalLB's do.
    assert promtool("check", "metrics", stdin=page.registry.render().decode()).returncode in (0, 3)


def test_panels_have_unique_ids_fit_the_grid_and_use_the_datasource_variable() -> None:
    assert DASHBOARD["uid"] == "crier"
    assert len({panel["id"] for panel in DASHBOARD["panels"]}) == len(DASHBOARD["panels"])
    for panel in DASHBOARD["panels"]:
        place = panel["gridPos"]
        assert 0 <= place["x"] < place["x"] + place["w"] <= 24
        if panel["type"] != "row":
            assert panel["datasource"]["uid"] == "${datasource}"
            refs = [target["refId"] for target in panel["targets"]]
            assert refs == sorted(set(refs))
