"""Tests the speaker's own metrics.  tests/manifests/test_metrics.py compares their names with MetalLB's.

`dataplane_state(me, *vips)` has the data plane's reports on one of the nodes a, b and c.  `checked_vip(owner,
*hosts)` is a VIP for which these hosts have replied to ARP.
"""

from __future__ import annotations

import msgspec
import pytest

from crier.ops.metrics import Registry
from speaker.ipc.messages import DataPlaneEvent, DataPlaneHealth, GossipStatus
from speaker.metrics import MAX_HOSTS, Metrics
from tests.speaker.controlplane.dataplane_states import ADDRESS, checked_vip, dataplane_state


def rendered(registry: Registry, name: str) -> list[str]:
    lines = registry.render().decode().splitlines()
    return [line for line in lines if line.startswith(name)]


def test_the_metrics_have_replies_and_faults() -> None:
    reports = dataplane_state(
        "b",
        checked_vip("a", "02:00:00:00:00:99", "a", anomaly="answered_twice"),
        checked_vip(address="192.0.2.2"),
    )
    registry = Metrics("b", reports).registry
    assert rendered(registry, "crier_vip_answered_by") == [
        f'crier_vip_answered_by{{ip="{ADDRESS}",node="",mac="02:00:00:00:00:99"}} 1',
        f'crier_vip_answered_by{{ip="{ADDRESS}",node="a",mac=""}} 1',
    ]
    assert rendered(registry, "crier_vip_anomaly") == [
        f'crier_vip_anomaly{{ip="{ADDRESS}",what="answered_twice"}} 1'
    ]


def test_a_vip_is_unserved_while_its_nodes_kube_proxy_does_not_work() -> None:
    here = msgspec.structs.replace(checked_vip("a"), answering=True)
    reports = dataplane_state("a", here, checked_vip(address="192.0.2.2"))
    for problem, count in (("does not answer", 1), ("", 0)):
        registry = Metrics("a", reports, kube_proxy=lambda: problem).registry  # noqa: B023
        assert len(rendered(registry, "crier_vip_anomaly")) == count


def test_invented_mac_addresses_do_not_fill_the_metrics() -> None:
    many = (
        checked_vip("a", f"02:00:00:00:{n >> 8:02x}:{n & 255:02x}", address=f"10.0.0.{n}") for n in range(200)
    )
    registry = Metrics("b", dataplane_state("b", *many)).registry
    assert len(rendered(registry, "crier_vip_answered_by")) == MAX_HOSTS


def test_failovers_are_counted_and_timed() -> None:
    metrics = Metrics("b", dataplane_state("b"))
    for at, what in [
        (9.0, "took_over"),  # no member was lost
        (10.0, "member_unreachable"),
        (10.25, "took_over"),
        (10.5, "took_over"),
        (99.0, "took_over"),  # long afterwards
        (98.0, "member_left"),
        (97.0, "took_over"),  # a clock that was set back
    ]:
        metrics.count(DataPlaneEvent(at=at, what=what, subject="x"))
    assert metrics.failovers.count.value() == 2
    # 0.25 and 0.5 s after the loss; the limit is 5 s
    assert metrics.failovers.seconds.value() == pytest.approx(0.75)
    assert metrics.events.value("took_over") == 5
    metrics.count(DataPlaneEvent(at=200.0, what="took_over", subject="x"))
    # reported after the takeover that it caused
    metrics.count(DataPlaneEvent(at=200.001, what="member_unreachable", subject="x"))
    assert metrics.failovers.count.value() == 3
    assert metrics.failovers.seconds.value() == pytest.approx(0.75)
    assert 'crier_speaker_events_total{what="conflict"} 0' in metrics.registry.render().decode().splitlines()


def test_gossip_has_metrics_once_it_runs() -> None:
    reports = dataplane_state("b")
    metrics = Metrics("b", reports)
    assert b"crier_speaker_watch_up" not in metrics.registry.render()  # nothing is known yet
    packets = {"received": 9, "dropped": 2, "sent": 8, "unsent": 0}
    # The fields: whether each watched member is suspected, isolated, queued, probes, failed probes, delays.
    gossip = GossipStatus({"a": False, "b": True}, False, 3, 70, 1, 0, packets)
    reports.store_report(DataPlaneHealth(1.0, 0.0, 0.0, 0, 0, gossip))
    printed = metrics.registry.render().decode().splitlines()
    assert {line for line in printed if line.startswith("crier_speaker_watch_up")} == {
        'crier_speaker_watch_up{member="a"} 1',
        'crier_speaker_watch_up{member="b"} 0',
    }
    assert 'crier_speaker_gossip_packets_total{what="dropped"} 2' in printed
    assert "crier_speaker_gossip_probes_failed_total 1" in printed
    assert "crier_speaker_gossip_isolated 0" in printed
