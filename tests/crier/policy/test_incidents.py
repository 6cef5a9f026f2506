"""Tests the merging of reports into the record of incidents, its limits, and its decoder."""

from __future__ import annotations

import random
from dataclasses import replace as replace_fields
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from crier.diagnosis import incidents
from crier.diagnosis.incidents import describe_incidents, list_outages
from crier.kube.model.incidents import (
    MAX_RECORD_SIZE,
    MAX_RECORDED,
    Cause,
    Connections,
    Incident,
    Kind,
    Takeover,
    decode,
    encode,
    sign,
)
from crier.kube.model.timestamps import format_time
from crier.policy.incidents import join_record, merge_reports, shorten
from tests.crier.policy.stored_record import START, record_all
from tests.crier_cli.builders import cluster
from tests.tools.extended import extended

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
    assert decode("[" * 100_000, 10) == decode("{}", 10) == decode("/Td6WFoA", 10) == decode("é", 10) == ()


def test_a_compressed_annotation_may_not_expand_without_limit():
    text = encode([replace(DEATH, detail="x" * 300)] * 1000, 1000)
    assert (len(decode(text, 1000, 100_000)), decode(text, 1000, 1000)) == (1000, ())


def test_a_witness_that_has_died_meanwhile_neither_reopens_an_incident_nor_swallows_the_next():
    death, later = sign(DEATH, "v"), sign(replace(DEATH, begin=START + 900, end=0), "v")
    stale = sign(replace(DEATH, begin=START + 0.3, end=0.0, cause=""), "w")
    for record in (merge_reports([death], [stale, later]), merge_reports([stale], [later, death])):
        assert [(each.end, each.cause) for each in record] == [(DEATH.end, "reboot"), (0, "reboot")]


@given(
    st.lists(
        st.builds(
            lambda kind, subject, at, seconds, witness, names: sign(
                Incident(
                    kind=kind,
                    subject=subject,
                    begin=START + 60 * at + len(witness),
                    end=(end := seconds and START + 60 * at + 3 + seconds),
                    services=dict.fromkeys(names, end),
                ),
                witness,
            ),
            st.sampled_from([Kind.NODE, Kind.BGP, Kind.SERVICE]),
            st.sampled_from("ab"),
            st.integers(0, 5),
            st.integers(0, 30),
            st.sampled_from(["u", "vv", "www"]),
            st.sets(st.sampled_from("xyz"), min_size=1),
        ).map(shorten),
        unique_by=lambda each: each.id,
    )
)
def test_merging_again_changes_nothing(reported):
    record = merge_reports((), reported)
    assert merge_reports(record, reported) == record
    assert len({each.id for each in record}) == len(record)


@pytest.mark.parametrize("kind", [Kind.SERVICE, Kind.NODE])
def test_a_crashing_pod_or_a_flapping_node_pushes_no_death_out(kind):
    times = [START + 1000 + 60 * n for n in range(MAX_RECORDED + 50)]
    short = [Incident(kind=kind, subject="a", begin=at, end=at + 5, services={"x/y": at + 5}) for at in times]
    record, _ = record_all([], [DEATH, *short[:900]])
    record, _ = record_all(short[900:], record)
    assert [each.begin for each in record] == [START, *times[1 - MAX_RECORDED :]]


@pytest.mark.parametrize(("nodes", "pods"), [(3, 300), extended(12, 100)])
def test_after_90_nights_of_snapshots_the_last_death_and_30_nights_are_complete(nodes, pods):
    rng = random.Random(1)
    keys = [f"team-{rng.getrandbits(24):x}/service-{rng.getrandbits(40):x}" for _ in range(300)]
    names = [f"node-{number}" for number in range(nodes)]
    has_pod = {name: rng.sample(keys, pods) for name in names}

    def silence(number, begin, cause):
        vips = range(number, 300, nodes)
        moved = tuple(keys[each] for each in vips)
        seen = Incident(
            kind=Kind.NODE,
            subject=names[number],
            cause=cause,
            begin=round(begin + rng.random(), 3),
            end=round(begin + 2 + rng.random(), 3),
            services=dict.fromkeys((*has_pod[names[number]], *moved), 0.0),
            moved=moved,
            takeovers={
                f"10.0.{n // 200}.{n % 200}": Takeover(names[(n * n) % nodes], ms)
                for ms in [rng.randrange(80, 200)]
                for n in vips
            },
        )
        return [sign(shorten(seen), witness) for witness in names if witness != names[number]]

    played = [silence(0, START, Cause.REBOOT)]
    archive, index = record_all(played[0])
    for nights in (range(1, 31), range(31, 61), range(61, 90), [90]):
        new = [
            silence(n, START + 86_400 * night + 900 * n, Cause.PAUSE)
            for night in nights
            for n in range(nodes)
        ]
        archive, index = record_all([each for versions in new for each in versions], archive, index)
        played += new
    kept = {each.begin: replace(each, id="", sources={}) for each in join_record(archive, index)}
    for expected, *_ in (played[0], *played[-30 * nodes :]):
        assert kept[expected.begin] == replace(expected, id="", sources={})


def test_the_index_has_the_newest_incidents_as_earlier_releases_accept_them():
    services = {f"{'n' * 63}/{number:063}": 0.0 for number in range(120)}
    deaths = [replace(DEATH, subject=f"n{n}", end=START + n + 1, services=services) for n in range(210)]
    archive, index = record_all(deaths)
    assert encode(index, MAX_RECORD_SIZE).startswith("[")
    assert {each.subject for each in index} == {each.subject for each in deaths[-200:]}
    assert all(len(each.services) <= 100 and each.service_total == 120 for each in index)
    assert [each.services for each in archive] == [services] * 210


def test_a_rollback_and_the_next_update_lose_nothing():
    """An earlier release reads and rewrites only the index, and drops the fields that it does not know."""
    death = replace(DEATH, services={"x/y": 0.0}, resets={"w": {"x/y": Connections(reset=4)}})
    archive, index = record_all([death])
    rewritten = [*(replace(each, id="", sources={}) for each in index), *decode(STORED, 1)]
    record, _ = record_all([], archive, rewritten)
    assert {each.subject: (each.resets, each.count) for each in record} == {
        "a": (death.resets, 1),
        "node-2": ({}, 2),
    }
    assert archive[0].id in {each.id for each in record}


def test_an_incident_whose_witnesses_are_gone_is_closed_without_a_bound():
    lost = Incident(kind=Kind.BGP, subject="tor", begin=START, nodes={"a": 0.0})
    stored = record_all([lost])
    assert describe_incidents(record_all([lost], *stored)[0])[0].summary.endswith("until now")
    (line,) = describe_incidents(record_all([], *stored)[0])
    assert line.summary == "a lost the BGP session with tor for an unknown time"


def test_the_gaps_of_an_outage_appear_under_it():
    def gap(at, key):
        return Incident(
            kind=Kind.SERVICE, begin=START + at, end=START + at + 9, services={key: START + at + 9}
        )

    outage = sign(Incident(kind=Kind.NETWORK, begin=START + 1000, end=START + 1071), "w")
    death = sign(replace(DEATH, services={"x/y": 0.0}), "w")
    gaps = [
        gap(1, "x/y"),
        gap(5, "x/other"),
        gap(200, "x/y"),
        gap(1052, "x/y"),
        gap(1101, "x/z"),
        gap(2000, "x/y"),
    ]
    lines = [
        each for each in reversed(describe_incidents([outage, death, *gaps])) if each.kind == Kind.SERVICE
    ]
    assert [each.part_of for each in lines] == [death.id, "", "", outage.id, outage.id, ""]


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
        (
            gap,
            replace(
                gap, begin=START + 0.1, end=START + 53, is_end_unknown=True, services={"x/y": START + 53}
            ),
        ),
        (DEATH, replace(DEATH, end=START + 900, is_end_unknown=True, cause="")),
    ):
        for record in (
            merge_reports([sign(seen, "v")], [sign(late, "w")]),
            merge_reports((), [sign(late, "w"), sign(seen, "v")]),
        ):
            assert [(each.end, each.cause) for each in record] == [(seen.end, seen.cause)]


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


@pytest.mark.parametrize(
    ("short", "times"), [((10, 20), [(10, 20), (20, 60)]), ((50, 60), [(10, 50), (50, 60)])]
)
def test_a_closed_entry_hides_no_part_of_a_longer_silence(short, times):
    def report(witness, begin, end):
        return sign(Incident(kind=Kind.NODE, subject="a", begin=begin, end=end), witness)

    longer = [report("v", 10, 60)]
    record = merge_reports([report("u", *short)], longer)
    assert [(each.begin, each.end) for each in record] == times
    assert merge_reports(record, longer) == record
