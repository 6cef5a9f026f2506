"""Tests what `crier demo` shows, from invented measurements and without a LAN.

`draw` renders the terminal's live view, with a timeline for each node.  `ending` writes the final summary,
and `Recording` an animated SVG.  A `Segment` has a start, an end, and the nodes that replied in between.
The *owner* answers ARP for the VIP (a full block), and a node with a pod *serves* it (half a block).  `STORY`
lists the demo's five default scenarios.  `CpuTime` is (idle, total).
"""

from __future__ import annotations

from dataclasses import replace
from xml.etree import ElementTree

import pytest
from rich.text import Text
from scapy.layers.inet import ICMP, IP, UDP
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6ND_Redirect, ICMPv6NDOptRedirectedHdr, IPv6
from scapy.layers.l2 import ARP, Ether

from crier_cli.measuring.segment import Segment
from lab.client.attempts import join_by_node
from lab.client.prober import VipSegments, VipView
from lab.cluster import ClusterSettings
from lab.demo import ending
from lab.demo.ending import CpuTime
from lab.demo.observe import Snapshot, SpeakerStatus, find_misplaced_vip
from lab.demo.recording import Recording
from lab.demo.report import STORY, DemoReport, EventResult, ScenarioResult, VipResult
from lab.demo.scenarios import FAULT_SCENARIOS, Event, Fault
from lab.demo.scene import Scene, draw
from lab.demo.wire import Frame, describe, pick
from memberlist.wire.packet import Wire

VIP = "fd00:c71e:7::200"
RESULT = VipResult(
    "default/web",
    VIP,
    outage_ms=62,
    probes_sent=9,
    probes_lost=1,
    requests_sent=9,
    requests_lost=1,
    requests_failed_ms=358,
    connections_open=100,
    connections_reset=33,
    arp_gap_ms=61,
    two_owners_ms=0,
    gratuitous_ms=60,
    before=("node-1",),
    after=("node-10",),
    recovered=True,
)
PHASE = EventResult("node-1 loses power", at=10, took=2, vips=(RESULT,), client_late_ms=0, backend_late_ms=0)
CLAIM = Frame(1.06, "node-10", "all", "gratuitous", "gratuitous ARP: 172.30.0.200 is at 02:c7:1e:07:00:0c")


def _scene(nodes: int = 3) -> Scene:
    owners = (Segment(0, 10, ("node-1",)), Segment(10, 10.1, ()), Segment(10.1, 20, ("node-2",)))
    pods = (Segment(0, 10, ("node-1",)), Segment(0, 20, ("node-2",)), Segment(0, 20, ("node-3",)))
    snapshot = Snapshot(
        20,  # the present time; each speaker has joined and is synced
        {f"node-{n}": SpeakerStatus(f"node-{n}", True, True, (), {}) for n in range(1, nodes + 1)},
        {VIP: VipView(VIP, 11, ("node-2",), "node-2")},  # no loss since 11 s; node-2 owns and serves it
        {VIP: VipSegments(owners, owners, pods)},  # who replied to UDP probes, to ARP, and to TCP
        connections={"node-2": 75, "node-3": 25},
    )
    events = [Event(10, text.format(f"node-{nodes}"), PHASE) for text, _ in FAULT_SCENARIOS.values()]
    wire = [Frame(1, "node-1", "client", "answer", "UDP answer"), CLAIM]
    return Scene("Crier --balance", 0, snapshot, {"node-1": Fault.OFF}, events, wire)


def _report(phase: EventResult = PHASE) -> DemoReport:
    scenarios = [  # name, run, node, the result of the fault, and that of its repair
        ScenarioResult(name, 1, "node-1", phase, phase if name == "drain" else None) for name in STORY
    ]
    return DemoReport(3, {}, {}, scenarios)  # nodes, settings, machine


def test_the_picture_shows_who_answers_who_serves_and_the_connections() -> None:
    # After two lines of titles.  A timeline has 44 columns for 30 s, of which 20 s have passed.
    assert [line.plain.rstrip() for line in draw([_scene()], 80, 24)[2:6]] == [
        "node-1  no power   ███████████████                                0",
        "node-2  answers    ▄▄▄▄▄▄▄▄▄▄▄▄▄▄████████████████                75 ■■■■■■■■■",
        "node-3             ▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄▄                25 ■■■",
        "client             ──────────────X───────────────",  # X: no node replied
    ]


@pytest.mark.parametrize(("width", "height"), [(80, 24), (120, 40)])
@pytest.mark.parametrize("nodes", [2, 3, 10])
@pytest.mark.parametrize("systems", [["Crier"], ["Crier", "MetalLB 0.16.2"]])
def test_nothing_is_cut_off(width: int, height: int, nodes: int, systems: list[str]) -> None:
    reports = dict.fromkeys(systems, _report())
    scenes = [_scene(nodes)] * len(systems)  # with an event for each fault; the rolling upgrade is last
    settings = ending.describe_settings(ClusterSettings(nodes, (), balance=True))
    footer = [
        *ending.summarize_story(reports),
        settings,
        *ending.warn_if_busy(reports.values(), CpuTime(0, 0), CpuTime(0, 9)),  # no idle time, so it warns
    ]
    live, last = draw(scenes, width, height), draw(scenes, width, max(24, height - 2), footer, end=True)
    assert max(len(line) for line in (*live, *last, *ending.tabulate(reports))) <= width
    assert any("rolling upgrade of all speakers" in line for line in live), "the newest event"
    assert last[-len(footer) :] == footer


def test_the_ending_numbers_all_events():
    # Five scenarios, of which the drain has two events: cordon and uncordon.
    assert [line.plain[0] for line in ending.summarize_story({"Crier": _report()})] == list("1 23456")


def test_without_bpf_a_move_shows_the_new_owner_instead_of_reset_connections():
    """Only the BPF program keeps connections across a move."""
    (moved, *_) = ending.summarize_story({"Crier": _report()}, has_bpf=False)
    assert moved.plain.split(":")[1].strip() == "62 ms outage, the address moved to node-10"
    assert any("33 (no BPF)" in line for line in draw([replace(_scene(), has_bpf=False)], 80, 24))


def test_without_bpf_a_reset_without_a_move_is_still_shown():
    stayed = replace(PHASE, vips=(replace(RESULT, after=RESULT.before),))
    assert (
        "67 of 100 connections kept" in ending.summarize_story({"Crier": _report(stayed)}, has_bpf=False)[0]
    )


def test_the_ending_has_the_measured_figures() -> None:
    fine = replace(PHASE, vips=(replace(RESULT, outage_ms=0, connections_reset=0),))
    assert (
        ending.summarize_story({"Crier": _report()})[0].plain.split(":")[1].strip()
        == "62 ms outage, 67 of 100 connections kept"
    )
    assert "no outage, all 100 connections kept" in ending.summarize_story({"Crier": _report(fine)})[0]
    table = "\n".join(line.plain for line in ending.tabulate({"Crier": _report()}))
    assert f"{VIP} node-1 node-10 62 358 33/100 61" in " ".join(table.split())
    assert "none failed after 358 ms" in ending.summarize_story({"Crier": _report()})[1]


@pytest.mark.parametrize(("late", "idle", "why"), [(0, 50, ""), (30, 50, "30 ms late"), (0, 2, "98% busy")])
def test_a_busy_machine_is_named(late: float, idle: int, why: str) -> None:
    report = _report(replace(PHASE, client_late_ms=late))
    warning = ending.warn_if_busy([report], CpuTime(0, 0), CpuTime(idle, 100))  # if late, or under 10 % idle
    assert [why in line for line in warning] == [True] * bool(why)


def test_a_datagram_that_icmp_quotes_is_no_answer() -> None:
    quoted = ICMPv6NDOptRedirectedHdr(pkt=IPv6(src=VIP, dst=VIP) / UDP(sport=9, dport=8000))
    ether = Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02")
    redirect = Ether(bytes(ether / IPv6(src=VIP, dst=VIP) / ICMPv6ND_Redirect() / quoted))
    assert describe(redirect, {ether.dst: "client"}, Wire(None), 7946) is None  # gossip's decoder and port


def test_a_pod_serves_until_its_answers_pause_for_longer_than_the_given_gap() -> None:
    answers = [Segment(at, at + 1, (node,)) for at, node in enumerate("ababbba")]
    assert join_by_node(answers, 1) == [Segment(0, 3, ("a",)), Segment(6, 7, ("a",)), Segment(1, 6, ("b",))]


def test_metallb_is_not_steady_before_a_vip_is_back() -> None:
    """MetalLB returns a VIP to its first owner (`homes`) once that is among the healthy nodes (the set)."""
    snapshot, homes = _scene().snapshot, {VIP: "node-1"}
    assert find_misplaced_vip(snapshot, homes, frozenset({"node-2"})) is None
    assert find_misplaced_vip(snapshot, homes, frozenset({"node-1"})) == f"{VIP} has not moved to node-1 yet"


def test_the_recording_has_each_piece_once_with_its_times() -> None:
    recording = Recording()
    for at, word in enumerate(["<one>", "<one>", "two"]):
        recording.add(at * 5, [Text("title  ██"), Text(word)])
    # `keyTimes`: the start, and when the text appears and disappears, as fractions of the whole 20 s.  The
    # last picture stays for 10 s.
    groups = ElementTree.fromstring(recording.render()).findall("{*}g")
    assert {group[0].get("keyTimes"): "".join(group.itertext()) for group in groups} == {
        "0.0000;0.0000;0.5000": "<one>",
        "0.0000;0.0000;1.0000": "title",
        "0.0000;0.5000;1.0000": "two",
    }


@pytest.mark.parametrize(
    "claim",
    [
        ARP(psrc="172.30.0.200", pdst="172.30.0.200", hwsrc="02:00:00:00:00:02"),
        IPv6(src=VIP, dst="ff02::1") / ICMPv6ND_NA(tgt=VIP, S=0),
    ],
)
def test_the_frames_of_a_failover_are_picked(claim: object) -> None:
    macs = {name: f"02:00:00:00:00:0{n}" for n, name in enumerate(["client", "dead", "heir", "third"])}
    ip = IP(src="172.30.0.200", dst="172.30.0.100")
    answer, ping = ip / UDP(sport=8000, dport=9), ip / ICMP(type=8)
    sent = [
        ("dead", "client", answer), ("heir", "dead", ping), ("dead", "client", answer),
        ("heir", "third", ping), ("heir", "dead", ping), ("third", "dead", ping),
        ("heir", "client", claim), ("heir", "client", answer), ("heir", "client", answer),
    ]  # fmt: skip
    frames = []
    for at, (source, target, payload) in enumerate(sent):
        packet = Ether(bytes(Ether(src=macs[source], dst=macs[target]) / payload))
        packet.time = at
        frames.append(describe(packet, {mac: name for name, mac in macs.items()}, Wire(None), 7946))
    # The dead node's last reply, the first ping to it after that, the takeover, and the heir's first reply.
    picked = [(frame.at, frame.kind) for frame in pick(frames, "dead")]
    assert picked == [(2, "answer"), (4, "check"), (6, "gratuitous"), (7, "answer")]
    assert pick(frames[:6], "dead") == []  # no takeover
