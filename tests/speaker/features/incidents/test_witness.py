"""Tells a witness stories, and reads its report as `crier history` would."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from crier.diagnosis.incidents import describe_incidents, group_repetitions, summarize_group
from crier.documents.speaker_documents import SpeakerBgpSession
from crier.kube.model.incidents import MAX_REPORTED, MAX_WITNESSES, Cause, Connections, Kind, digest
from crier.kube.model.node import Node
from crier.policy.incidents import merge_reports
from speaker.features.incidents.first_start import FirstStart
from speaker.features.incidents.journal import LIFETIME, Journal
from speaker.features.incidents.service_gaps import ServiceGaps
from speaker.features.incidents.sessions import LostSessions
from speaker.features.incidents.silences import Silences
from speaker.ipc.absences import Absence, Interruptions, NodeState, OwnSide
from speaker.ipc.messages import Members, MemberStatus

START = 1_800_000_000.0


class Witness:
    """The speaker `me`, in a cluster of `nodes`.  `live` plays the data plane."""

    def __init__(self, me="a", nodes="abc"):
        self.me, self.nodes, self.now, self.rebooted = (
            me,
            {name: Node(name=name) for name in nodes},
            START,
            set(),
        )
        self.interruptions = dict.fromkeys(nodes, Interruptions())
        self.journal = Journal(me)
        self.silences = Silences(me, self.journal)
        self.writes = 0
        self._silent_at = {}
        self.now -= 2
        self.live(2)

    def list_members(self, silent=(), *, state=NodeState.SILENT, side=OwnSide.CONNECTED):
        members = tuple(
            MemberStatus(name, "", 0, "", name not in silent, interruptions=each)
            for name, each in self.interruptions.items()
        )
        absences = tuple(
            Absence(name, state if name in silent else self._choose_return(name)) for name in self._silent_at
        )
        ages = dict.fromkeys(silent, 0.1)
        return Members(members, joined=True, own_side=side, silence_ages=ages, absences=absences)

    def _choose_return(self, name):
        if name in self.rebooted:
            return NodeState.REBOOTED
        return NodeState.RETURNING if self.now < self._silent_at[name] + 2 else NodeState.RETURNED

    def live(self, seconds, silent=(), **more):
        self._silent_at |= dict.fromkeys(silent, self.now + seconds)
        before = self.journal.incidents
        self.silences.handle_members(self.list_members(silent, **more), self.nodes, self.now)
        for _ in range(round(2 * seconds)):
            self.now += 0.5
            self.silences.handle_members(self.list_members(silent, **more), self.nodes, self.now)
            self.silences.review(self.nodes, self.now)
            self.writes += self.journal.incidents != before
            before = self.journal.incidents

    def count(self, names, what, seconds):
        """Let these speakers gossip one more pause or outage."""
        for name in names:
            old = self.interruptions[name]
            changes = {f"{what}s": getattr(old, f"{what}s") + 1, f"{what}_ms": int(1000 * seconds)}
            self.interruptions[name] = replace(old, **changes)

    def pause(self, seconds, silent, **more):
        self.live(seconds, silent, **more)
        self.count(silent, "pause", seconds)

    def lose_lan(self, seconds, *, with_others=True):
        others = self.nodes.keys() - {self.me}
        self.live(1, others)
        self.live(seconds - 1, others, side=OwnSide.CUT_OFF)
        self.count(self.nodes if with_others else [self.me], "outage", seconds)


def describe(*journals):
    return describe_incidents(merge_reports((), [each for journal in journals for each in journal.incidents]))


def tell(*journals):
    return [each.summary for each in reversed(describe(*journals))]


def test_an_ordinary_day_and_a_blip_write_nothing():
    witness = Witness()
    witness.live(60)
    witness.live(0.5, "b")
    witness.live(60)
    assert witness.writes == 0
    assert not witness.silences.needs_review(witness.now)


def test_a_death_is_reported_while_it_lasts_and_ends_with_the_reboot():
    witness = Witness()
    witness.live(0, "b")
    witness.silences.add_takeovers("b", {"192.0.2.1": "c"}, ["x/web"], witness.now + 0.02)
    witness.silences.add_services("b", ["x/db", "x/web"])
    witness.live(600, "b")
    assert tell(witness.journal) == ["b went silent, and has not returned"]
    assert not witness.silences.needs_review(witness.now)
    witness.live(1)  # gossip brings the new speaker's boot ID a little later
    witness.rebooted.add("b")
    witness.live(10)
    (line,) = describe_incidents(witness.journal.incidents)
    assert (line.summary, witness.writes) == ("b was down and rebooted, back after 10 min", 2)
    assert "1 VIP moved to c after 120 ms." in line.details
    assert (line.moved_services, line.pod_services) == (("x/web",), ("x/db",))


def test_a_pause_has_the_resets_of_each_service_and_names_the_setting():
    witnesses = Witness("a"), Witness("c")
    for witness in witnesses:
        witness.pause(8, "b")
        witness.silences.add_connections("b", "x/db", Connections(reset=3), witness.now)
        witness.silences.add_connections("b", "x/web", Connections(prompted=5), witness.now)
        witness.live(3)
        witness.silences.add_connections("b", "", Connections(redirected=2), witness.now)
        witness.live(5)
    (line,) = describe(*(each.journal for each in witnesses))
    assert (line.summary, line.connections_reset, line.connections_redirected) == (
        "b paused for 8.1 s",
        11,
        4,
    )
    assert (line.resets, line.concerns("x/db")) == ({"x/db": 6, "x/web": 5}, True)
    assert line.advice.startswith("--connection-wait=11 ")


def test_late_resets_leave_the_closed_incident_alone_and_appear_under_it():
    witness = Witness()
    witness.pause(8, "b")
    witness.live(20)
    (closed,) = witness.journal.incidents
    witness.silences.add_connections("b", "x/db", Connections(reset=3), witness.now)
    witness.live(10)
    late, _ = describe(witness.journal)
    assert (witness.journal.incidents[0], late.part_of, late.resets) == (closed, closed.id, {"x/db": 3})


def test_a_drained_reboot_and_the_connections_that_the_drain_ends_are_planned():
    drained, witness = Witness("b"), Witness()
    drained.silences.add_connections("b", "x/web", Connections(prompted=18), START - 30)
    drained.live(10)
    witness.nodes["b"] = Node(name="b", cordoned=True)
    witness.live(40, "b")
    witness.rebooted.add("b")
    witness.live(10)
    assert tell(drained.journal, witness.journal) == [
        "Crier ended connections that depended on b (planned)",
        "b was down and rebooted, back after 40 s (planned)",
    ]


def test_each_pause_of_a_flapping_node_is_an_entry_and_only_the_output_groups_them():
    witness = Witness()
    witness.pause(20, "c")
    for _ in range(30):
        witness.live(3)
        witness.pause(2, "b")
    witness.live(10)
    flapping, other = group_repetitions(describe(witness.journal))
    assert ({each.summary for each in flapping}, len(other)) == ({"b paused for 2.1 s"}, 1)
    assert summarize_group(flapping).startswith(
        "b paused for 2.1 s, the last of 30 such incidents since 2027-"
    )


def test_pauses_between_two_outages_of_the_lan_stay_what_they_are():
    witnesses = [Witness(me) for me in "abc"]
    for witness in witnesses:
        witness.lose_lan(10)
        for paused in "abc":
            witness.live(20)
            witness.pause(3, {paused} - {witness.me})
        witness.live(20)
        witness.lose_lan(10)
        witness.live(20)
    outage = "the network failed for a, b, c for 10 s"
    pauses = [f"{name} paused for 3.1 s" for name in "abc"]
    assert tell(*(each.journal for each in witnesses)) == [outage, *pauses, outage]


@pytest.mark.parametrize(
    ("state", "told"),
    [(NodeState.HUNG, ["b paused for 12 s"]), (NodeState.STOPPING, []), (NodeState.AWAY, [])],
)
def test_a_node_that_replies_is_an_incident_only_if_it_hangs(state, told):
    witness = Witness()
    witness.pause(12, "b", state=state)
    witness.live(10)
    assert tell(witness.journal) == told


def test_a_silence_has_no_cause_unless_the_node_tells_it():
    witness = Witness()
    witness.live(8, "b")
    witness.live(10)
    assert tell(witness.journal) == ["b was silent for 8.1 s"]


def test_a_silence_ends_if_the_node_works_without_its_speaker():
    witness = Witness()
    witness.live(60, "b")
    witness.live(10, "b", state=NodeState.UNWATCHED)
    assert tell(witness.journal) == ["b was silent for an unknown time, at most 61 s"]
    assert not witness.silences.silent_nodes


def test_a_node_that_has_missed_the_others_was_cut_off():
    inside, outside = Witness("a"), Witness("b")
    inside.live(8, "b")
    inside.count("b", "outage", 8)
    outside.lose_lan(8, with_others=False)
    for witness in (inside, outside):
        witness.live(20)
    assert tell(inside.journal, outside.journal) == ["b was cut off for 8.1 s"]


def test_the_reboot_of_the_only_peer_on_a_quiet_lan_is_no_outage_of_the_network():
    witness = Witness(nodes="ab")
    witness.live(60, "b", side=OwnSide.CUT_OFF)
    witness.rebooted.add("b")
    witness.live(20)
    assert tell(witness.journal) == ["b was down and rebooted for an unknown time, at most 61 s"]


@pytest.mark.parametrize(
    ("silent", "summary"),
    [
        ("", "b was silent for an unknown time, at most 51 s"),
        ("b", "b was silent for an unknown time, at most 61 s"),
    ],
)
def test_the_next_speaker_finishes_a_silence(silent, summary):
    first, second = Witness(), Witness()
    first.live(20, "b")
    second.now = first.now + 30
    second.live(0, silent)
    second.journal.adopt(first.journal.incidents)
    second.silences.resume(first.journal.incidents[0], second.now)
    second.live(10, silent)
    second.live(10)
    assert tell(first.journal, second.journal) == [summary]


def test_a_report_forgets_what_the_record_has_or_what_is_a_day_old():
    witness = Witness()
    for silent in ("b", "", "b", "", "c"):
        witness.live(20, silent)
    recorded, unrecorded, lasting = witness.journal.incidents
    witness.journal.forget({digest(recorded), digest(lasting)}, witness.now)
    assert witness.journal.incidents == [unrecorded, lasting]
    witness.journal.forget((), witness.now + LIFETIME)
    assert witness.journal.incidents == [lasting]


def test_a_death_among_a_thousand_nodes_costs_few_writes():
    nodes = [f"n{number:03}" for number in range(1000)]
    writes = []
    for me in nodes[: 2 * MAX_WITNESSES] + nodes[-2:]:
        witness = Witness(me, nodes)
        witness.live(20, {"n500"})
        witness.live(6)
        writes.append(witness.writes)
    assert writes == [2] * MAX_WITNESSES + [0] * (MAX_WITNESSES + 2)


def test_each_service_of_a_gap_has_its_own_end_and_new_ones_have_none():
    journal = Journal("a")
    gaps = ServiceGaps(journal)
    gaps.update({"x/db": None, "x/web": None, "x/gone": None, "x/new": Cause.NO_POD}, {"x/new"}, START)
    gaps.update(dict.fromkeys(("x/db", "x/web", "x/gone", "x/new"), Cause.NO_POD), set(), START + 10)
    gaps.remove(["x/gone"], START + 13)
    gaps.update({"x/web": None, "x/new": None}, set(), START + 15)
    gaps.review(START + 30)
    assert tell(journal) == ["x/db, x/web had no ready pod on a living node, until now"]
    gaps.update({"x/db": None}, set(), START + 38)
    gaps.review(START + 38)
    (incident,) = journal.incidents
    assert (incident.end, incident.services) == (START + 38, {"x/db": START + 38, "x/web": START + 15})
    assert not gaps.needs_review


@pytest.mark.parametrize(
    ("error", "told"), [("hold timer expired", ["a lost the BGP session with tor for 4.0 s"]), ("", [])]
)
def test_a_lost_session_is_an_incident_but_a_renewal_is_none(error, told):
    journal = Journal("a")
    sessions = LostSessions("a", journal)
    for at, state in enumerate(("Connect", "Established", "Idle", "Connect", "Established")):
        sessions.update([SpeakerBgpSession("tor", state=state, last_error=error)], ["x/web"], START + 2 * at)
    assert tell(journal) == told


@pytest.mark.parametrize(
    ("peer_start", "lease_created", "ready", "is_outage"),
    [
        pytest.param(START + 3, START - 500, "ab", True, id="power cut"),
        pytest.param(None, START - 500, "a", True, id="power cut, and the peer stays off"),
        pytest.param(None, START - 500, "ab", False, id="firewall"),
        pytest.param(START - 60, START - 500, "ab", False, id="own reboot"),
        pytest.param(0, 1, "ab", False, id="peer of an older release"),
        pytest.param(START, START, "ab", False, id="installation"),
    ],
)
def test_only_the_first_speaker_after_an_outage_reports_it(peer_start, lease_created, ready, is_outage):
    starts, first = {"a": START, "b": peer_start}, FirstStart("a")
    members = [
        MemberStatus(name, "", 0, "", True, started_at=int(at))
        for name, at in starts.items()
        if at is not None
    ]
    first.handle_members(members, START + 4)
    is_ready = {name: name in ready for name in "ab"}
    if peer_start is None:
        assert first.take_outage(lease_created, is_ready, START + 60) is None, "its port may be late"
    outage = first.take_outage(lease_created, is_ready, START + (10 if peer_start else 200))
    assert (outage and (outage.kind, outage.end)) == ((Kind.CLUSTER, START + 4) if is_outage else None)
    assert first.take_outage(lease_created, is_ready, START + 1000) is None
    assert not first.is_undecided


def test_the_end_of_a_long_death_is_reported_after_many_other_incidents():
    witness = Witness()
    for _ in range(MAX_REPORTED + 10):
        witness.live(4, "b")
        witness.silences.add_connections("c", "x/db", Connections(reset=1), witness.now)
        witness.live(2, "b")
    witness.live(10)
    assert tell(witness.journal)[0] == "b was silent for 21 min"


@pytest.mark.parametrize(("count", "pause"), [(600, 0), (30, 20)], ids=["together", "one by one"])
def test_the_gaps_of_many_services_end(count, pause, monkeypatch):
    monkeypatch.setattr("speaker.features.incidents.journal.MAX_REPORTED", 20)
    journal, record, now = Journal("a"), [], START
    gaps, keys = ServiceGaps(journal), [f"production/service-{number:03}" for number in range(count)]
    for cause in (Cause.NO_POD, None):
        for batch in [[key] for key in keys] if pause else [keys]:
            gaps.update(dict.fromkeys(batch, cause), set(), now)
            gaps.review(now := now + 20)
            record = merge_reports(record, journal.incidents)
            journal.forget(set(map(digest, journal.incidents)), now)
    assert sum(each.service_total for each in record) == count
    assert all(each.end for each in record)


def test_a_lost_session_ends_if_it_is_back_when_the_next_speaker_resumes_it():
    journal = Journal("a")
    sessions = LostSessions("a", journal)
    for at, state in enumerate(("Established", "Idle", "Idle")):
        sessions.update([SpeakerBgpSession("tor", state=state)], [], START + 20 * at)
    LostSessions("a", journal).resume(
        *journal.incidents, [SpeakerBgpSession("tor", state="Established")], START + 90
    )
    assert tell(journal) == ["a lost the BGP session with tor for an unknown time, at most 70 s"]
