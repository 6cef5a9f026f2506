"""Identification of speakers by their MAC addresses.

`MemberMacs` is a peer's (name, IP address, MAC addresses from gossip).  MetalLB's speaker, "go", reports
none, so its MAC address is looked up in the ARP table.  `identify(mac, now)` names the `speaker` with that
address, or says `is_other_host`.  It is not `certain` while a speaker's MAC address is unknown.
"""

from __future__ import annotations

from pathlib import Path

from hypothesis import given
from hypothesis import strategies as st

from crier.net.ethernet import render_mac
from speaker.dataplane.peers.mac_table import CACHE_TIME, MacTable, MemberMacs, parse_arp_table

B, METALLB, STRANGER = b"\2\0\0\0\0\x0b", b"\2\0\0\0\0\x0c", b"\2\0\0\0\0\x99"
HEAD = "IP address       HW type     Flags       HW address            Mask     Device\n"
LINE = "10.0.0.3         0x1         0x2         02:00:00:00:00:0c     *        eth0\n"
UNRESOLVED = "10.0.0.4         0x1         0x0         00:00:00:00:00:00     *        eth0\n"


def test_speakers_are_identified_by_the_addresses_that_they_report(tmp_path: Path) -> None:
    peers = MacTable(tmp_path / "absent")
    assert peers.identify(STRANGER, 0.0).is_other_host
    peers.update([MemberMacs("b", "10.0.0.2", (B,))])
    assert peers.identify(B, 0.0).speaker == "b"
    assert peers.identify(STRANGER, 0.0).is_other_host


def test_a_speaker_that_joins_later_is_identified(tmp_path: Path) -> None:
    peers = MacTable(tmp_path / "absent")
    assert not peers.is_speaker(render_mac(B))
    peers.update([MemberMacs("b", "10.0.0.2", (B,))])
    assert peers.is_speaker(render_mac(B))
    assert not peers.is_speaker(render_mac(STRANGER))
    assert not peers.is_speaker("")


def test_speakers_that_report_nothing_are_found_in_the_arp_table(tmp_path: Path) -> None:
    table = tmp_path / "arp"
    table.write_text(HEAD + LINE + UNRESOLVED)
    peers = MacTable(table)
    peers.update([MemberMacs("b", "10.0.0.2", (B,)), MemberMacs("go", "10.0.0.3", ())])
    assert peers.identify(METALLB, 0.0).speaker == "go"
    assert peers.identify(STRANGER, 0.0).is_other_host


def test_no_sender_is_certain_while_a_speaker_is_unresolved(tmp_path: Path) -> None:
    table = tmp_path / "arp"
    table.write_text(HEAD + UNRESOLVED)
    peers = MacTable(table)
    peers.update([MemberMacs("go", "10.0.0.3", ()), MemberMacs("more", "10.0.0.4", ())])
    assert not peers.identify(STRANGER, 0.0).certain
    table.write_text(HEAD + LINE + LINE.replace(".3 ", ".4 "))
    assert not peers.identify(STRANGER, CACHE_TIME / 2).certain, "not read again so soon"
    assert peers.identify(STRANGER, CACHE_TIME).is_other_host


def test_a_speaker_that_left_is_identified_but_causes_no_uncertainty(tmp_path: Path) -> None:
    table = tmp_path / "arp"
    table.write_text(HEAD + LINE + UNRESOLVED)
    peers = MacTable(table)
    peers.update(
        [MemberMacs("go", "10.0.0.3", (), has_left=True), MemberMacs("more", "10.0.0.4", (), has_left=True)]
    )
    assert peers.identify(METALLB, 0.0).speaker == "go"
    assert peers.identify(STRANGER, 0.0).is_other_host


@given(st.text())
def test_any_text_can_be_parsed_as_arp_table(text: str) -> None:
    assert all(len(mac) == len("02:00:00:00:00:0c") for mac in parse_arp_table(HEAD + text).values())


def test_without_gossip_any_sender_may_be_a_speaker() -> None:
    sender = MacTable(has_gossip=False).identify(B, 0.0)
    assert (sender.speaker, sender.is_other_host) == (None, False)


def test_known_speakers_are_certain_even_while_another_is_unresolved(tmp_path: Path) -> None:
    table = tmp_path / "arp"
    table.write_text(HEAD + LINE + UNRESOLVED)
    peers = MacTable(table)
    of_metallb = [MemberMacs("go", "10.0.0.3", ()), MemberMacs("more", "10.0.0.4", ())]
    peers.update([MemberMacs("b", "10.0.0.2", (B,)), *of_metallb])
    senders = [peers.identify(mac, 0.0) for mac in (B, METALLB)]
    assert [(sender.name, sender.certain) for sender in senders] == [("b", True), ("go", True)]


def test_a_new_speaker_of_metallb_is_not_taken_for_a_foreign_host(tmp_path: Path) -> None:
    table = tmp_path / "arp"
    table.write_text(HEAD + LINE)
    peers = MacTable(table)
    peers.update([MemberMacs("more", "10.0.0.4", (), has_left=True)])
    assert peers.identify(METALLB, 0.0).is_other_host
    peers.update([MemberMacs("go", "10.0.0.3", ())])
    assert peers.identify(METALLB, 0.0).speaker == "go"


def test_neighbors_on_other_link_types_are_skipped() -> None:
    on_infiniband = LINE.replace(".3 ", ".5 ").replace("02:", "80:" * 15)
    assert parse_arp_table(HEAD + on_infiniband + LINE) == {"10.0.0.3": render_mac(METALLB)}


def test_a_speaker_is_no_foreign_host_and_only_a_foreign_host_is_named_by_its_mac_address() -> None:
    peers = MacTable()
    peers.update([MemberMacs("b", "10.0.0.2", (B,))])
    senders = [peers.identify(mac, 0.0) for mac in (B, STRANGER)]
    assert [(each.name, each.is_other_host) for each in senders] == [
        ("b", False),
        (render_mac(STRANGER), True),
    ]
