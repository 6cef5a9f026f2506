"""Tests the merging of reports into the record of incidents, its limits, and its decoder."""

from __future__ import annotations

from dataclasses import replace as replace_fields
from unittest.mock import Mock

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from crier.diagnosis import incidents
from crier.diagnosis.incidents import describe_incidents, list_outages
from crier.kube.model.incidents import MAX_RECORDED, Cause, Incident, Kind, Takeover, decode, encode
from crier.kube.model.timestamps import format_time
from crier.policy.incidents import MAX_RECORD_SIZE, merge_reports, narrow_cluster_outages
from tests.crier_cli.builders import cluster

START = 1_800_000_000.0
DEATH = Incident(kind=Kind.NODE, subject="a", begin=START, end=START + 300, cause=Cause.REBOOT)
STORED = (
    '[{"kind":"node","subject":"node-2","begin":1800000000.0,"end":1800000030.5,"cause":"pause","count":2,'
    '"last_begin":1800000022.0,"longest":8.5,"services":{"default/web":0.0},"service_total":1,'
    '"takeovers":{"192.0.2.7":["node-1",104]},"takeover_total":1,"connections":{"1f":[3,5,1,2]}}]'
)


def test_the_stored_format_opens_whole():
    assert encode(decode(STORED, MAX_RECORDED)) == STORED


def test_invalid_entries_cost_no_valid_one():
    text = '[{"kind":"node","begin":1e300},7,{"kind":"of-a-later-release","begin":5,"new":1},' + STORED[1:]
    assert [each.kind for each in describe_incidents(decode(text, 10))] == ["node", "of-a-later-release"]
    assert decode("[" * 100_000, 10) == decode("{}", 10) == ()


def test_a_witness_that_has_died_meanwhile_neither_reopens_an_incident_nor_swallows_the_next():
    stale, later = (
        replace(DEATH, begin=START + 0.3, end=0.0, cause=""),
        replace(DEATH, begin=START + 900, end=0),
    )
    assert merge_reports([DEATH], [stale, later]) == merge_reports([stale], [later, DEATH]) == [DEATH, later]


@given(
    st.lists(
        st.builds(
            lambda kind, subject, at, seconds: Incident(
                kind=kind, subject=subject, begin=START + 60 * at, end=seconds and START + 60 * at + seconds
            ),
            st.sampled_from([Kind.NODE, Kind.BGP, Kind.SERVICE]),
            st.sampled_from("ab"),
            st.integers(0, 5),
            st.integers(0, 30),
        )
    )
)
def test_merging_again_changes_nothing(reported):
    record = merge_reports((), reported)
    assert merge_reports(record, reported) == record


def test_a_crashing_pod_pushes_no_death_out():
    gaps = [Incident(kind=Kind.SERVICE, begin=START + 60 * n, services={"x/y": 0.0}) for n in range(1, 1000)]
    record = merge_reports([DEATH], gaps)
    assert (len(record), record[0], record[-100:]) == (MAX_RECORDED, DEATH, gaps[-100:])


def test_the_record_fits_into_a_lease_and_keeps_its_totals():
    services = {f"{'n' * 63}/{number:063}": 0.0 for number in range(100)}
    deaths = [replace(DEATH, subject=f"n{number}", services=services) for number in range(MAX_RECORDED)]
    record = merge_reports((), deaths)
    assert len(encode(record)) <= MAX_RECORD_SIZE
    assert [each.service_total for each in record] == [100] * MAX_RECORDED


def test_an_outage_of_the_cluster_begins_after_the_last_sign_of_life():
    outage = Incident(kind=Kind.CLUSTER, begin=START - 9999, end=START + 900)
    for renewal, begin in ((0, DEATH.end), (START + 830, START + 830), (START + 2000, DEATH.end)):
        assert narrow_cluster_outages([DEATH, outage], [renewal]) == [DEATH, replace(outage, begin=begin)]


def test_outages_are_those_of_the_record():
    web = replace_fields(cluster().services["default/web"], created=format_time(START - 60))
    slow = replace(DEATH, services={web.key: 0.0}, takeovers={web.ingress_ips[0]: Takeover("b", 2500)})
    record = [
        slow,
        replace(slow, takeovers={web.ingress_ips[0]: Takeover("b", 100)}),
        Incident(kind=Kind.SERVICE, cause=Cause.NO_POD, begin=START + 10, services={web.key: 0, "x/gone": 0}),
        Incident(kind=Kind.CLUSTER, begin=START + 20, end=START + 90),
    ]
    found = [(each.begin, each.end, each.is_certain) for each in list_outages(record, {web.key: web})]
    assert found == [
        (format_time(START), format_time(START + 2), True),
        (format_time(START + 10), "", True),
        (format_time(START + 20), format_time(START + 90), False),
    ]


def test_a_witness_that_has_missed_the_end_does_not_prolong_an_incident():
    gap = Incident(
        kind=Kind.SERVICE, begin=START, end=START + 17, services={"x/y": START + 17}, service_total=1
    )
    for seen, late in (
        (gap, replace(gap, end=START + 53, services={"x/y": START + 53})),
        (DEATH, replace(DEATH, end=START + 900, cause="")),
    ):
        assert merge_reports([seen], [late]) == merge_reports([late], [seen]) == [seen]


def test_outages_that_are_too_old_for_the_list_are_not_built(monkeypatch):
    web = replace_fields(cluster().services["default/web"], created=format_time(START - 60))
    services = {f"default/s{number}": web for number in range(7)}
    record = [Incident(kind=Kind.CLUSTER, begin=START + 100 * n, end=START + 100 * n + 50) for n in range(30)]
    record.append(Incident(kind=Kind.SERVICE, begin=START + 2850, services={"default/s1": 0}))
    everything = list_outages(record, services)
    monkeypatch.setattr(incidents, "MAX_OUTAGES", 10)
    monkeypatch.setattr(incidents, "Outage", built := Mock(wraps=incidents.Outage))
    assert list_outages(record, services) == everything[-10:]
    assert built.call_count == 15
