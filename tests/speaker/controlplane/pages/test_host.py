"""Tests the `/host` document for `crier doctor`, and its checks of other speakers' gossip ports.

`host.document` and `_choose_speakers` take a speaker's `settings(node, *flags)` (by default without a key),
the gossip members, and the speakers' addresses that Kubernetes knows.  `MemberStatus` is (name, address,
port, state, reachable).  `check_tcp` returns an error or "".  `check_udp` sends 20 pings, and returns
(problem, pings up to the last reply, lost ones among them).  `has_other_key` asks over TCP whether a member
encrypts gossip differently.  The document's `gossip` has the results for each checked speaker.
"""

from __future__ import annotations

import errno
import hashlib
import itertools
import os
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from memberlist import Config, Keyring, metallb_key, open_member
from memberlist.wire import codec
from memberlist.wire.messages import Ack, Ping
from memberlist.wire.packet import Wire
from speaker.controlplane.cluster.gossip_peers import GossipPeer
from speaker.controlplane.pages import host, path_check
from speaker.controlplane.pages.host import check_tcp
from speaker.controlplane.pages.ping_requests import PingRequests
from speaker.dataplane import gossip_pings
from speaker.dataplane.gossip_pings import GossipPings, check_udp, has_other_key, ping_member
from speaker.ipc.messages import MemberStatus, PingMember
from tests.speaker.controlplane.lab import settings
from tests.tools.places import free_port
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import PATIENCE

pytestmark = on_steady_clock


async def ping(member):
    return await ping_member(member, settings())


async def test_the_excluded_interfaces_are_those_of_the_speaker(tmp_path: Path) -> None:
    file = tmp_path / "excludel2.yaml"
    file.write_text("announcedInterfacesToExclude:\n- ^docker.*   # Docker\n# - ^lo$\n")
    speaker = replace(settings(), exclude_l2_file=file)
    found = await host.document(speaker, (), ping=ping)
    assert (found.exclude_l2, found.exclude_l2_problem) == (("^docker.*",), "")
    file.write_text("announcedInterfacesToExclude: ^docker.*\n")
    found = await host.document(speaker, (), ping=ping)
    assert (found.exclude_l2, "a list" in found.exclude_l2_problem) == ((), True)


def test_interfaces_are_listed_and_unreadable_sysctls_are_left_out(tmp_path: Path) -> None:
    assert "lo" in {each.name for each in host.interfaces()}
    (tmp_path / "all").mkdir()
    (tmp_path / "all" / "rp_filter").write_text("2\n")
    (tmp_path / "all" / "arp_ignore").write_text("what?\n")
    assert host.sysctls(tmp_path) == {"all": {"rp_filter": 2}}


async def test_a_check_of_a_port_says_why_it_has_failed() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener.socket.getsockname()[1]
    assert await check_tcp(MemberStatus("x", "127.0.0.1", port, "alive", reachable=True)) == ""
    await listener.aclose()
    assert "refused" in await check_tcp(MemberStatus("x", "127.0.0.1", port, "alive", reachable=True))
    absent = MemberStatus("x", "not an address", free_port(), "alive", reachable=True)
    assert (await check_udp(absent, settings())).problem  # an invalid address raises no exception


async def test_a_kernel_without_ipv6_is_a_reason_like_others(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EAFNOSUPPORT, "no IPv6")

    monkeypatch.setattr(trio.socket, "socket", refuse)
    member = MemberStatus("x", "::1", free_port(), "alive", reachable=True)
    assert await check_tcp(member) == os.strerror(errno.EAFNOSUPPORT)


async def test_a_speaker_of_metallb_replies_whichever_key_it_derives(tmp_path: Path) -> None:
    (tmp_path / "secretkey").write_bytes(b"secret")
    for key in (bytes(metallb_key(b"secret")), hashlib.sha256(b"secret").digest()):  # old, new MetalLB
        config = Config.local(name="x", bind=("127.0.0.1", 0), keyring=Keyring([key]))
        async with open_member(config) as member:
            status = MemberStatus("x", *member.address, "alive", True)
            ours = settings("iris1", f"--ml-secret-key-path={tmp_path}")
            result = await check_udp(status, ours)
            assert (result.problem, result.lost) == ("", 0)
            assert not await has_other_key(status, ours)


@pytest.mark.parametrize(
    ("ignored", "expected"), [((), (20, 0)), ((0, 7, 8), (20, 3)), (range(12, 20), (12, 0))]
)
async def test_pings_count_as_lost_only_if_a_later_one_gets_a_reply(ignored, expected, monkeypatch):
    monkeypatch.setattr(gossip_pings, "SERIES_TIMEOUT", 0.1)

    async def answer(sock: trio.socket.SocketType) -> None:
        for number in itertools.count(-1):  # the first one only shows that the port replies
            datagram, sender = await sock.recvfrom(2048)
            (ping,) = Wire(None).open(datagram)
            assert isinstance(ping, Ping)
            if number not in ignored:
                await sock.sendto(codec.encode(Ack(ping.seq_no)), sender)

    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as sock:
        await sock.bind(("127.0.0.1", 0))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer, sock)
            member = MemberStatus("x", *sock.getsockname(), "alive", True)
            assert await check_udp(member, settings()) == ("", *expected)
            nursery.cancel_scope.cancel()


def test_in_a_large_cluster_few_speakers_are_checked_and_they_check_back() -> None:
    members = [
        MemberStatus(f"n{number:03}", "127.0.0.1", 1, "alive", reachable=True) for number in range(100)
    ]
    checked = {
        each.name: [m.name for m in host._choose_speakers(settings(each.name), members, {})]
        for each in members
    }
    # Three neighbors on each side, in the ring of names.
    assert checked["n001"] == ["n002", "n003", "n004", "n098", "n099", "n000"]
    assert all(name in checked[other] for name, others in checked.items() for other in others)
    members[50] = MemberStatus("n050", "127.0.0.1", 1, "alive", reachable=False)  # no neighbor, but suspect
    assert "n050" in [each.name for each in host._choose_speakers(settings("n001"), members, {})]


async def test_a_speaker_with_another_key_is_recognised(tmp_path: Path) -> None:
    (tmp_path / "secretkey").write_bytes(b"ours")
    ours = settings("iris1", f"--ml-secret-key-path={tmp_path}")
    for keyring in (Keyring.metallb(b"theirs"), None):
        config = Config.local(name="x", bind=("127.0.0.1", 0), keyring=keyring)
        async with open_member(config) as member:
            assert await has_other_key(MemberStatus("x", *member.address, "alive", True), ours)
    # A closed port says nothing about the key.
    assert not await has_other_key(MemberStatus("x", "127.0.0.1", free_port(), "alive", reachable=True), ours)


@pytest.mark.parametrize("members", [(), (MemberStatus("iris2", "127.0.0.1", 1, "dead", reachable=False),)])
async def test_a_speaker_that_gossip_has_lost_is_checked_on_its_own_port(monkeypatch, members) -> None:
    monkeypatch.setattr(gossip_pings, "PING_TIMEOUT", 0.01)  # nothing listens
    monkeypatch.setattr(host, "CHECKS_TIMEOUT", PATIENCE)
    ours = settings("iris1", "--ml-bindaddr=127.0.0.1", "--ml-labels=a=b")
    # `--ml-bindaddr` and any `--ml-labels` turn gossip on.
    peer = GossipPeer("iris2", "127.0.0.1", free_port(), publishes_port=True)
    found = await host.document(ours, members, [peer], ping=ping)
    (port,) = found.gossip
    assert port.port == peer.port
    assert (port.name, port.node_answers) == ("iris2", True)  # the port is closed, and the kernel says so
    assert "refused" in port.tcp


async def test_large_packets_arrive_on_this_machine() -> None:
    assert await path_check.find_lost_packet_size("127.0.0.1") == 0  # 0: no size gets lost
    assert await path_check.replies_to_tcp("127.0.0.1", free_port())  # with a RST


async def test_concurrent_tasks_share_a_reading_of_the_neighbor_table_but_get_no_old_one(monkeypatch):
    readings = itertools.count()
    monkeypatch.setattr(path_check, "neighbours", lambda: {"reading": str(next(readings))})
    shared = path_check.SharedNeighbours()
    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(shared.read)
    last = shared.macs
    assert int(last["reading"]) <= 1  # a task that came during reading 0 needs one that begins later
    assert await shared.read() != last


def test_a_normal_or_missing_process_is_not_real_time() -> None:
    assert not host.is_realtime(os.getpid())
    assert not host.is_realtime(2**22 + 1), "there is no such process"


def test_the_drops_of_rp_filter_are_read_from_netstat(tmp_path: Path) -> None:
    statistics = tmp_path / "netstat"
    assert host.count_rp_filter_drops(statistics) == 0
    statistics.write_text("TcpExt: TW IPReversePathFilter\nTcpExt: 4 17\nIpExt: InOctets\nIpExt: 9\n")
    assert host.count_rp_filter_drops(statistics) == 17


async def test_the_data_plane_replies_to_each_request_and_survives_wrong_ones(tmp_path: Path) -> None:
    """Connect a speaker's two processes: `PingRequests` asks, and the data plane's `GossipPings` pings."""
    (tmp_path / "secretkey").write_bytes(b"ours")
    pings = GossipPings(
        settings("iris1", f"--ml-secret-key-path={tmp_path}"), lambda done: requests.handle(done)
    )
    requests, results = PingRequests(pings.add), []

    async def ask(member: PingMember) -> None:
        results.append(await requests.ping(member))

    config = Config.local(name="x", bind=("127.0.0.1", 0), keyring=Keyring.metallb(b"ours"))
    async with open_member(config) as member, trio.open_nursery() as running:
        running.start_soon(pings.run)
        good = PingMember("x", *member.address)
        async with trio.open_nursery() as asking:
            # A host name is not resolved, and the last port is out of range.
            for each in (good, good, PingMember("y", "a.name", 1), PingMember("z", "127.0.0.1", 1 << 20)):
                asking.start_soon(ask, each)
        running.cancel_scope.cancel()
    found = sorted((each.member.name, bool(each.problem)) for each in results)
    assert found == [("x", False), ("x", False), ("y", True), ("z", True)]
