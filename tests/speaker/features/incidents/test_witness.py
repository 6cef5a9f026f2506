"""Tells a witness stories, and reads its report as `crier history` would."""

from __future__ import annotations

import pytest

from crier.diagnosis.incidents import describe_incidents
from crier.inspect.speaker_documents import SpeakerBgpSession
from crier.kube.model.incidents import MAX_REPORTED, MAX_WITNESSES, Cause, Connections, Kind
from crier.policy.incidents import merge_reports
from speaker.features.incidents.first_start import FirstStart
from speaker.features.incidents.journal import Journal
from speaker.features.incidents.service_gaps import ServiceGaps
from speaker.features.incidents.sessions import LostSessions
from speaker.features.incidents.silences import Silences
from speaker.ipc.absences import Absence, NodeState, OwnSide
from speaker.ipc.messages import Members, MemberStatus

START = 1_800_000_000.0


class Witness:
    """The speaker `me`, in a cluster of `nodes`.  `live` plays the data plane."""

    def __init__(self, me="a", nodes="abc"):
        self.nodes, self.now, self.rebooted = list(nodes), START, set()
        self.journal = Journal(me)
        self.silences = Silences(me, self.journal)
        self.writes = 0
        self._silent_at = {}

    def list_members(self, silent=(), *, state=NodeState.SILENT, side=OwnSide.CONNECTED):
        members = tuple(MemberStatus(name, "", 0, "", name not in silent) for name in self.nodes)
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
        self.silences.handle_members(self.list_members(silent, **more), self.now)
        for _ in range(round(2 * seconds)):
            self.now += 0.5
            self.silences.handle_members(self.list_members(silent, **more), self.now)
            self.silences.review(self.nodes, self.now)
            self.writes += self.journal.incidents != before
            before = self.journal.incidents


def tell(*journals):
    record = merge_reports((), [each for journal in journals for each in journal.incidents])
    return [each.summary for each in reversed(describe_incidents(record))]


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
    witness.silences.add_takeovers("b", {"192.0.2.1": "c"}, witness.now + 0.02)
    witness.live(600, "b")
    assert tell(witness.journal) == ["b went silent, and has not returned"]
    assert not witness.silences.needs_review(witness.now)
    witness.live(1)  # gossip brings the new speaker's boot ID a little later
    witness.rebooted.add("b")
    witness.live(10)
    (line,) = describe_incidents(witness.journal.incidents)
    assert (line.summary, witness.writes) == ("b was down and rebooted, back after 10 min", 2)
    assert "192.0.2.1 moved to c after 120 ms." in line.details


def test_a_pause_that_has_cost_connections_names_the_setting():
    witnesses = Witness("a"), Witness("c")
    for witness in witnesses:
        witness.live(8, "b")
        witness.silences.add_connections("b", Connections(reset=3, prompted=5))
        witness.live(5)
        witness.silences.add_connections("b", Connections(redirected=2))
    (line,) = describe_incidents(merge_reports((), [each.journal.incidents[0] for each in witnesses]))
    assert (line.summary, line.connections_reset, line.connections_redirected) == (
        "b paused for 8.1 s",
        11,
        4,
    )
    assert line.advice.startswith("--connection-wait=11 ")


def test_a_flapping_node_is_one_incident_beside_a_death():
    witness = Witness()
    witness.live(20, "c")
    for _ in range(300):
        witness.live(10)
        witness.live(2, "b")
    witness.live(10)
    assert tell(witness.journal) == ["c paused for 20 s", "b paused 300 times within 60 min, for up to 2.1 s"]


@pytest.mark.parametrize(
    ("state", "told"),
    [(NodeState.HUNG, ["b paused for 12 s"]), (NodeState.STOPPING, []), (NodeState.AWAY, [])],
)
def test_a_node_that_replies_is_an_incident_only_if_it_hangs(state, told):
    witness = Witness()
    witness.live(12, "b", state=state)
    witness.live(10)
    assert tell(witness.journal) == told


def test_a_silence_ends_if_the_node_works_without_its_speaker():
    witness = Witness()
    witness.live(60, "b")
    witness.live(1, "b", state=NodeState.UNWATCHED)
    assert (tell(witness.journal), witness.silences.silent_nodes) == (["b was silent for 60 s"], set())


def test_an_outage_of_the_switch_blames_no_node():
    witnesses = [Witness(me) for me in "abc"]
    for me, witness in zip("abc", witnesses, strict=True):
        others = set("abc") - {me}
        witness.live(1, others)
        witness.live(29, others, side=OwnSide.CUT_OFF)
        witness.live(1, others)
        witness.live(20)
    assert tell(*(each.journal for each in witnesses)) == ["the network failed for a, b, c for 30 s"]


def test_a_node_that_has_missed_the_others_was_cut_off():
    inside, outside = Witness("a"), Witness("b")
    inside.live(8, "b")
    outside.live(8, "ac", side=OwnSide.CUT_OFF)
    for witness in (inside, outside):
        witness.live(20)
    assert tell(inside.journal, outside.journal) == ["b was cut off for 8.1 s"]


def test_the_reboot_of_the_only_peer_on_a_quiet_lan_is_no_outage_of_the_network():
    witness = Witness(nodes="ab")
    witness.live(60, "b", side=OwnSide.CUT_OFF)
    witness.rebooted.add("b")
    witness.live(20)
    assert tell(witness.journal) == ["b was down and rebooted, back after 60 s"]


@pytest.mark.parametrize(
    ("silent", "summary"),
    [("", "b was silent for an unknown time, at most 50 s"), ("b", "b was silent for 60 s")],
)
def test_the_next_speaker_finishes_a_silence(silent, summary):
    first, second = Witness(), Witness()
    first.live(20, "b")
    second.now = first.now + 30
    second.journal.adopt(first.journal.incidents)
    second.silences.resume(first.journal.incidents[0], second.list_members(silent), second.now)
    second.live(10, silent)
    second.live(10)
    assert tell(first.journal, second.journal) == [summary]


def test_a_death_among_a_thousand_nodes_costs_few_writes():
    nodes = [f"n{number:03}" for number in range(1000)]
    writes = []
    for me in nodes[: 2 * MAX_WITNESSES] + nodes[-2:]:
        witness = Witness(me, nodes)
        witness.live(20, {"n500"})
        witness.live(5)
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
    ("peer_start", "lease_created", "is_outage"),
    [(START + 3, START - 500, True), (START - 60, START - 500, False), (0, 1, False), (START, START, False)],
    ids=["power cut", "own reboot", "peer of an older release", "installation"],
)
def test_only_the_first_speaker_after_an_outage_reports_it(peer_start, lease_created, is_outage):
    starts, first = {"a": START, "b": peer_start}, FirstStart("a")
    members = [MemberStatus(name, "", 0, "", True, started_at=int(at)) for name, at in starts.items()]
    first.handle_members(members, START + 4)
    outage = first.take_outage(lease_created, START + 10)
    assert (outage and (outage.kind, outage.end)) == ((Kind.CLUSTER, START + 4) if is_outage else None)
    assert first.take_outage(lease_created, START + 11) is None


def test_the_end_of_a_long_death_is_reported_after_many_other_incidents():
    nodes = ["a", *(f"n{number:03}" for number in range(2 * MAX_REPORTED))]
    witness = Witness("a", nodes)
    for node in nodes[2:]:
        witness.live(5, {"n000"})
        witness.live(2, {"n000", node})
    witness.live(5)
    assert tell(witness.journal)[0] == "n000 paused for 15 min"
