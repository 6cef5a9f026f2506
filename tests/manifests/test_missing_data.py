"""Lets promtool evaluate the alerts and the dashboard while scrapes fail, and across an upgrade.

Series are in promtool's notation, with one sample a minute: "1x20" is 1 up to minute 20, "0+5x20" grows by 5
in each minute, "stale" is a scrape without the series, and "_x9" is nine minutes without a sample.
"""

from __future__ import annotations

import json

import pytest

from tests.manifests.metrics import ALERTS, DASHBOARD, RULES, promtool

pytestmark = pytest.mark.system
VIP = 'ip="192.0.2.1"'
PORT = f'{VIP},protocol="UDP",port="53"'
WEB = f'service="default/web",{VIP}'


def of_pod(pod, series, instance=""):
    """Return the series, given as `name{labels` or as `name`, with the labels that Prometheus adds."""
    container = "controller" if pod.startswith("controller") else "speaker"
    target = f'namespace="lb",container="{container}",pod="{pod}",instance="{instance or pod}"}}'
    return {f"{name}{',' if '{' in name else '{'}{target}": values for name, values in series.items()}


def check(directory, series, values, rules=RULES):
    """Check that each expression has its value.  The keys of `values` are an expression and a minute."""
    checks = [
        {"expr": expression, "eval_time": f"{minute}m", "exp_samples": [{"labels": "{}", "value": value}]}
        for (expression, minute), value in values.items()
    ]
    inputs = [{"series": name, "values": samples} for name, samples in series.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": checks}
    document = {"rule_files": ["rules.yaml"], "evaluation_interval": "1m", "tests": [test]}
    (directory / "rules.yaml").write_text(json.dumps(rules), encoding="utf-8")
    (directory / "test.yaml").write_text(json.dumps(document), encoding="utf-8")
    done = promtool("test", "rules", str(directory / "test.yaml"))
    assert done.returncode == 0, done.stdout + done.stderr


def check_alert(directory, series, alert, fires, is_over_at=None, label='job=""'):
    """Check that one and the same alert fires in all minutes from `fires[0]` to `fires[1]`."""
    firing, (first, last) = f'ALERTS{{alertname="{alert}",alertstate="firing",{label}}}', fires
    minutes = f"max(count_over_time({firing}[{60 * (last - first) + 30}s]))"
    values = {(minutes, last): last - first + 1}
    if is_over_at is not None:
        values[f"count({firing}) or vector(0)", is_over_at] = 0
    rules = [rule for group in RULES["groups"] for rule in group["rules"] if rule["alert"] == alert]
    check(directory, series, values, {"groups": [{"name": "one", "rules": rules}]})


# For each alert, the series of one pod: during the fault, and after it.  None is a missing series.
POOL = {
    'metallb_allocator_addresses_in_use_total{pool="p"': (4, 1),
    'metallb_allocator_addresses_total{pool="p"': (4, 4),
}
SILENT_PORT = {f"crier_speaker_client_replies_total{{{PORT}": (9, "9+60")}
FAULTS = {
    "MetalLBStaleConfig": {"metallb_k8s_client_config_stale_bool": (1, 0)},
    "MetalLBConfigNotLoaded": {"metallb_k8s_client_config_loaded_bool": (0, 1)},
    "MetalLBAddressPoolExhausted": POOL,
    **{f"MetalLBAddressPoolUsage{percent}Percent": POOL for percent in (75, 85, 95)},
    "MetalLBBGPSessionDown": {'metallb_bgp_session_up{peer="r"': (0, 1)},
    "CrierServiceNotAnnounced": {
        f"crier_controller_vip_expected{{{WEB}": (7, None),
        "crier_controller_leading": (1, 1),
    },
    "CrierAddressConflict": {
        f'crier_vip_conflicts_total{{{VIP},mac="m"': ("0+1", 20),
        'crier_speaker_events_total{what="conflict"': ("0+1", 20),
    },
    "CrierVipAnomaly": {f'crier_vip_anomaly{{{VIP},what="unanswered"': (1, None)},
    "CrierNodeFailsTests": {'crier_speaker_failing_vips{failing_node="c"': (3, None)},
    "CrierNoDefaultGateway": {
        f'metallb_speaker_announced{{{VIP},protocol="layer2",node="a"': (1, 1),
        'crier_speaker_default_gateway_up{family="IPv4"': (0, 1),
    },
    "CrierConnectionsNotKept": {"crier_keep_working": (0, 1), "crier_keep_enabled": (1, 1)},
    "CrierConnectionLimit": {"crier_keep_searches_refused_total": ("0+1", 20)},
    "CrierEgressProblem": {'crier_egress_problems{kind="no_path"': (1, 0)},
    "CrierEgressPortsLow": {"crier_egress_ports_used": (90, 10), "crier_egress_ports": (100, 100)},
    "CrierMembersMissing": {"crier_speaker_members_reachable": (1, 2)},
    "CrierGossipUnhealthy": {"crier_speaker_gossip_health_score": (5, 0)},
    "CrierLoopLate": {"crier_speaker_dataplane_loop_late_p99_seconds": (1, 0)},
    "CrierControlPlaneRestarts": {"crier_speaker_controlplane_starts_total": ("0+1", 20)},
    "CrierInternalError": {'crier_failed_parts{part="egress"': (1, None)},
    "CrierNodeDown": {
        'crier_speaker_silence_seconds{peer="c"': (99, None),
        "crier_speaker_members_reachable": (1, 2),
    },
    "CrierFlapping": {
        'crier_speaker_recent_silences{peer="c"': (3, None),
        "crier_speaker_members_reachable": (2, 2),
    },
    "CrierServicesPending": {"crier_controller_services_pending": (2, 0)},
    "CrierClientsFail known-clients": {f"crier_speaker_client_outage_seconds{{{PORT}": (99, None)},
    "CrierClientsFail failures": {
        f"crier_speaker_client_failures_total{{{PORT}": ("0+60", 1200),
        **SILENT_PORT,
    },
    "CrierClientsFail silence": {
        f"crier_speaker_client_attempts_total{{{PORT}": ("0+60", "1200+60"),
        **SILENT_PORT,
    },
}
BESIDE = {
    "CrierNoDefaultGateway": {'crier_speaker_default_gateway_up{family="IPv4"': "1x130"},
    "CrierMembersMissing": {"crier_speaker_members_reachable": "2x130"},
    "CrierClientsFail silence": {f"crier_speaker_client_reliable_udp_port{{{PORT}": "1 stale"},
}
"""The series of a second speaker, which some alerts compare with."""


def test_each_alert_about_a_state_has_a_case():
    of_missing_data, of_an_event = {"CrierSpeakerDown", "CrierNoController"}, {"CrierConnectionsReset"}
    assert {name.split()[0] for name in FAULTS} == ALERTS.keys() - of_missing_data - of_an_event


@pytest.mark.parametrize("name", FAULTS)
def test_an_alert_outlasts_failed_scrapes_and_ends_with_the_recovery(name, tmp_path):
    alert, _, evidence = name.partition(" ")
    series = {
        metric: f"{faulty}x20 stale _x79" + ("" if healthy is None else f" {healthy}x30")
        for metric, (faulty, healthy) in FAULTS[name].items()
    }
    series = of_pod("a", series | {"up": "1x20 0x79 1x30"}) | of_pod("b", BESIDE.get(name, {}))
    check_alert(tmp_path, series, alert, (15, 100), 106, f'evidence="{evidence}"')


CONTROLLER = of_pod("controller", {"crier_controller_leading": "1x130"})
EXPECTED = of_pod("controller", {f"crier_controller_vip_expected{{{WEB}": "1x130"})
ANNOUNCED, ANSWERED = (
    f'metallb_speaker_announced{{{WEB},protocol="layer2"',
    f'crier_vip_answered_by{{{VIP},node="a"',
)
SCRAPED = of_pod("b", {"crier_speaker_members_reachable": "2x130"})
OUTAGES = {
    "a speaker is never scraped": CONTROLLER | EXPECTED | SCRAPED,
    "the owner is not scraped, and no longer replies": {
        **CONTROLLER,
        **EXPECTED,
        **SCRAPED,
        **of_pod("a", {ANNOUNCED: "1x5 stale"}),
        **of_pod("b", {ANSWERED: "1x10 stale"}),
    },
    "the scrapes of the former owner fail later": {
        **CONTROLLER,
        **EXPECTED,
        **SCRAPED,
        **of_pod("a", {ANNOUNCED: "1x10 stale", "crier_speaker_members_reachable": "2x15 stale"}),
    },
    "the pods are no longer ready": {
        **CONTROLLER,
        **of_pod("controller", {f"crier_controller_vip_expected{{{WEB}": "1x10 stale"}),
        **of_pod("controller", {f"crier_controller_vip_without_pods{{{WEB}": "_x11 1x120"}),
        **of_pod("a", {ANNOUNCED: "1x10 stale"}),
    },
    "the controller fails with the speakers, and its successor needs a moment": {
        **of_pod(
            "controller",
            dict.fromkeys(
                (f"crier_controller_vip_expected{{{WEB}", "crier_controller_leading"), "1x10 stale"
            ),
        ),
        **of_pod(
            "controller-2",
            {f"crier_controller_vip_expected{{{WEB}": "_x51 1x80", "crier_controller_leading": "_x50 1x80"},
        ),
        **of_pod("a", {ANNOUNCED: "1x10 stale"}),
    },
}


@pytest.mark.parametrize("name", OUTAGES)
def test_an_address_that_no_node_announces_is_critical_until_one_does(name, tmp_path):
    series = OUTAGES[name] | of_pod("b", {ANNOUNCED: "_x101 1x30"})
    check_alert(tmp_path, series, "CrierServiceNotAnnounced", (12, 100), 101, 'severity="critical"')


def test_a_speaker_stays_down_without_a_controller(tmp_path):
    series = of_pod("controller", {"crier_controller_leading": "1x10 stale"}) | of_pod(
        "a", {"up": "0x100 1x9"}
    )
    check_alert(tmp_path, series, "CrierSpeakerDown", (5, 100), 101)


@pytest.mark.parametrize(
    ("name", "recovery"),
    [
        ("CrierAddressConflict", {f'crier_vip_conflicts_total{{{VIP},mac="m"': "_x30 5x30"}),
        ("CrierVipAnomaly", {ANSWERED: "_x30 1x30"}),
        ("CrierClientsFail known-clients", {f"crier_speaker_client_replies_total{{{PORT}": "0x30 1+60x30"}),
    ],
)
def test_another_speaker_can_end_the_critical_alert_of_a_dead_one(name, recovery, tmp_path):
    faulty = {metric: f"{value}x20 stale" for metric, (value, _) in FAULTS[name].items()}
    series = of_pod("a", faulty | {"up": "1x20 0x40"}) | of_pod("b", recovery)
    check_alert(tmp_path, series, name.split()[0], (15, 29), 32)


def test_each_panel_works_across_an_upgrade_and_failed_scrapes(tmp_path):
    """Both generations of pods have samples in minute 10.  From minute 20 on, one speaker is scraped."""
    of_speaker = {"crier_speaker_members_reachable": 3, "crier_speaker_failover_seconds_count": 0}
    of_speaker |= {"crier_speaker_failover_seconds_sum": 0}
    of_owner = of_speaker | {f'{ANNOUNCED},node="a"': 1}
    of_controller = {name: values[1] for name, values in POOL.items()} | {
        "crier_controller_services_pending": 2
    }
    series = {}
    for pod, values in {"a": of_owner, "b": of_speaker, "c": of_speaker, "controller": of_controller}.items():
        last = 30 if pod in ("a", "controller") else 9
        series |= of_pod(f"{pod}-old", {name: f"{value}x10 stale" for name, value in values.items()}, pod)
        series |= of_pod(pod, {name: f"_x10 {value}x{last} stale" for name, value in values.items()})
    queries = [
        (panel["title"], target["expr"].replace("$__rate_interval", "5m"))
        for panel in DASHBOARD["panels"]
        for target in panel.get("targets", ())
    ]
    # No query fails, is negative or is not a number, in any minute.
    values = {
        (f"count(({query}) unless ({query}) >= 0) or vector(0)", minute): 0
        for _, query in queries
        for minute in (10, 25)
    }
    steady = {"Pools in use": 25, "Services without an address": 2, "Speakers not reached by gossip": 0}
    steady |= {"Announced addresses": 1, "Addresses by node": 1}
    values |= {
        (f"sum({dict(queries)[title]})", minute): value
        for title, value in steady.items()
        for minute in (5, 10, 25)
    }
    values[f"sum({dict(queries)['Speakers']})", 10] = 3
    check(tmp_path, series, values, {"groups": []})
