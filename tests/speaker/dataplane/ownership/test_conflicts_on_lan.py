"""Tests conflicts about VIPs with other hosts, on a LAN of network namespaces.

`lan` makes network namespaces on a bridge, and `dataplane` runs the real program in one of them.
`set_vips(*vips("a"))` gives it the VIPs `V4` and `V6` with the candidate a; of several, the first owns them.
`seeds` are gossip peers.  `vip` returns the reported state of a VIP, and `events` the reported events.
`wait_for_arp` and `wait_for_ndp` return who replies to the client.  No conflict policy gives up a VIP in use
to another host.  `defend` repeats the gratuitous ARP, and `report` only reports.  `yield` leaves a new
address to a host that replies to the probes.  The event `contradicted` is a conflict with another speaker's
MAC address.  `answered_by` and `anomaly` are results of the speakers' own ARP requests for a VIP.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from scapy.layers.inet6 import ICMPv6ND_NA, ICMPv6NDOptDstLLAddr, IPv6
from scapy.layers.l2 import ARP, Ether

from speaker.dataplane.l2.gratuitous import Series
from speaker.ipc.messages import NodeAddresses
from tests.speaker.dataplane.on_lan import BROADCAST, V4, V6, arrived, vips, wait_for_arp, wait_for_ndp
from tests.speaker.lan import Station, lan
from tests.speaker.running import DataPlane, dataplane
from tests.tools.waiting import wait_until

pytestmark = [pytest.mark.netns, pytest.mark.system]


@contextmanager
def owner(
    tmp_path: Path, policy: str, *, gossip: bool = False
) -> Iterator[tuple[Station, Station, DataPlane]]:
    with (
        lan(["client", "a"]) as (client, a),
        dataplane(a, tmp_path / "a", gossip=gossip, environ={"CRIER_CONFLICT_POLICY": policy}) as running,
    ):
        running.set_vips(*vips("a"))
        running.until_responding(V4, V6)
        yield client, a, running


def announce_from(client: Station, mac: str) -> None:
    """Let the client announce that `mac` has both VIPs."""
    advertisement = ICMPv6ND_NA(tgt=V6, R=0, S=0, O=1) / ICMPv6NDOptDstLLAddr(lladdr=mac)
    with client.packet_socket() as sock:
        sock.send(bytes(Ether(dst=BROADCAST, src=mac) / ARP(op=1, hwsrc=mac, psrc=V4, pdst=V4)))
        sock.send(
            bytes(
                Ether(dst="33:33:00:00:00:01", src=client.mac())
                / IPv6(src=V6, dst="ff02::1", hlim=255)
                / advertisement
            )
        )


def test_forged_announcements_of_a_dead_node_do_not_silence_the_owner(tmp_path: Path) -> None:
    environ = {"CRIER_STAND_IN_TIME": "0"}  # b owns the VIPs as soon as the speaker of a is dead
    with (
        lan(["client", "a", "b"]) as (client, a, b),
        dataplane(a, tmp_path / "a", gossip=True, environ=environ) as first,
        dataplane(b, tmp_path / "b", gossip=True, environ=environ) as second,
    ):
        for running in (first, second):
            running.set_vips(*vips("a", "b"), seeds=(a.ipv4, b.ipv4))
        first.until_responding(V4, V6)
        wait_until(lambda: second.vip(V4)["owner"] == "a")  # b knows a
        first.process.kill()
        second.until_responding(V4, V6)
        for _ in range(5):
            announce_from(client, a.mac())
            assert wait_for_arp(client) == {b.mac()}
            assert wait_for_ndp(client) == b.mac()
        wait_until(lambda: len(second.events("contradicted")) >= 2)  # reported for both VIPs
        assert not second.events("handed_over") + second.events("withdrew"), "it never stopped"


def test_an_address_of_the_node_itself_gets_replies_from_its_kernel_alone(tmp_path: Path) -> None:
    with owner(tmp_path, "defend") as (client, a, running):
        a.ip("address", "add", f"{V6}/128", "dev", "lo")
        a.ip("address", "add", f"{V4}/32", "dev", "eth0")
        wait_until(lambda: not running.vip(V4)["answering"])  # the speaker stops replying
        assert wait_for_arp(client) == {a.mac()}, "the kernel answers"
        # The speaker's latest list of its node's addresses, which omits the loopback interface.
        reported = running.reports(NodeAddresses)[-1]["addresses"]
        assert {(each["address"], each["interface"]) for each in reported} == {
            *((address, "eth0") for address in (a.ipv4, a.ipv6, V4))
        }
        a.ip("address", "del", f"{V4}/32", "dev", "eth0")
        running.until_responding(V4)
        assert running.vip(V6)["answering"], "an address of the loopback interface does not count"


@pytest.mark.parametrize("policy", ["defend", "report", "yield"])
def test_another_host_is_reported_with_its_mac_address(tmp_path: Path, policy: str) -> None:
    """This needs gossip, which tells the speaker that the MAC address is not that of another speaker."""
    with owner(tmp_path, policy, gossip=True) as (client, a, running):
        announce_from(client, client.mac())
        conflict = wait_until(lambda: running.events("conflict"))[0]
        assert (conflict["subject"], conflict["mac"]) == (V4, client.mac())
        wait_until(lambda: running.vip(V4).get("claimed_by") == client.mac())
        assert wait_for_arp(client) == {a.mac()}
        assert running.vip(V4)["answering"]


def test_the_kernel_of_another_host_finds_the_vip_taken(tmp_path: Path) -> None:
    with owner(tmp_path, "defend") as (client, _, __):
        client.run("sysctl", "-qw", "net.ipv6.conf.eth0.accept_dad=1", "net.ipv6.conf.all.accept_dad=1")
        client.ip("address", "add", f"{V6}/64", "dev", "eth0")
        wait_until(lambda: "dadfailed" in client.ip("address", "show", "dev", "eth0"))


def test_owned_vips_are_announced_regularly_if_configured(tmp_path: Path) -> None:
    with (
        lan(["a"]) as (a,),
        dataplane(a, tmp_path / "a", environ={"CRIER_GRATUITOUS_INTERVAL": "1"}) as running,
    ):
        running.set_vips(*vips("a"))
        wait_until(lambda: running.vip(V6).get("gratuitous_sent", 0) > len(Series.MOVE.value))


@pytest.mark.parametrize("policy", ["defend", "yield"])
def test_an_address_of_another_host_is_found_before_the_first_reply(tmp_path: Path, policy: str) -> None:
    """The other host's kernel replies to the probe.  A free address gets replies after the probes."""
    environ = {"CRIER_CONFLICT_POLICY": policy, "CRIER_PROBE_TIME": "300"}  # milliseconds
    with lan(["client", "a"]) as (client, a), dataplane(a, tmp_path / "a", environ=environ) as running:
        for address in (f"{V4}/24", f"{V6}/64"):
            client.ip("address", "add", address, "dev", "eth0", "nodad")
        # A speaker probes only for VIPs that are added after its start, so it starts with another one.
        running.set_vips({"address": "10.77.0.99", "candidates": ("a",)})
        running.until_responding("10.77.0.99")
        free = {"address": "10.77.0.98", "candidates": ("a",)}
        with client.packet_socket() as sock:
            running.set_vips({"address": "10.77.0.99", "candidates": ("a",)}, free, *vips("a"))
            running.until_responding("10.77.0.98")
            wait_until(lambda: len(running.events("conflict")) >= 2)  # events for both families
            mac, about = a.mac(), list[tuple[str, int]]()  # sender IP and opcode of a's ARP for `free`

            def announced() -> bool:
                about.extend(
                    (frame[ARP].psrc, frame[ARP].op)
                    for frame in arrived(sock)
                    if ARP in frame and frame.src == mac and frame[ARP].pdst == "10.77.0.98"
                )
                return len(about) >= 4

            wait_until(announced)
        assert {event["subject"]: event["mac"] for event in running.events("conflict")} == {
            V4: client.mac(),
            V6: client.mac(),
        }
        for address in (V4, V6):
            wait_until(lambda: "claimed_by" in running.vip(address))  # noqa: B023
            assert running.vip(address)["answering"] is (policy == "defend")
        assert about[:4] == [("0.0.0.0", 1)] * 3 + [("10.77.0.98", 1)], "three probes, then the announcement"


def test_other_nodes_report_a_vip_for_which_two_hosts_reply_and_the_end_of_that(tmp_path: Path) -> None:
    environ = {"CRIER_SELF_CHECK_INTERVAL": "1", "CRIER_CONFLICT_POLICY": "report"}
    with (
        lan(["client", "a", "b"]) as (client, a, b),
        dataplane(a, tmp_path / "a", gossip=True, environ=environ) as owner,
        dataplane(b, tmp_path / "b", gossip=True, environ=environ) as other,
    ):
        for running in (owner, other):
            running.set_vips(*vips("a", "b"), seeds=(a.ipv4, b.ipv4))
        for address in (V4, V6):
            wait_until(lambda: other.vip(address).get("answered_by") == ["a"])  # noqa: B023
        client.ip("address", "add", f"{V4}/24", "dev", "eth0")
        found = wait_until(lambda: other.events("answered_twice"))[0]
        assert (found["subject"], found["mac"]) == (V4, client.mac())
        wait_until(lambda: other.vip(V4).get("anomaly") == "answered_twice")
        wait_until(lambda: set(other.vip(V4)["answered_by"]) == {client.mac(), "a"})
        wait_until(lambda: owner.events("conflict"))  # the owner asks, too
        client.ip("address", "del", f"{V4}/24", "dev", "eth0")
        wait_until(lambda: other.events("answered_well"))  # only the owner replies again
