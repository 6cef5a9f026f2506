"""The speaker's membership in the gossip cluster.

*Seeds* are the addresses of other speakers.  `problem` says why gossip does not run.
"""

import socket

import pytest
import trio

from memberlist import Config, Event, open_member
from speaker.dataplane.peers.gossip import ADDRESS_TIMEOUT, Gossip
from speaker.dataplane.peers.new_port import ROUND_INTERVAL, SILENT_ROUNDS
from tests.speaker.dataplane.peers.gossip_hooks import Hooks
from tests.tools.places import free_port
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import PATIENCE, until


@pytest.fixture
def autojump_clock(autojump_clock: object, monkeypatch: pytest.MonkeyPatch) -> object:
    """Do without timerfd.  After a pause of the machine it stays readable, so the clock would never jump."""
    monkeypatch.setattr("memberlist.driver.poller.has_kernel_timers", lambda: False)
    return autojump_clock


async def test_a_speaker_joins_its_seeds_and_those_that_start_late() -> None:
    opened, joined = trio.Event(), trio.Event()
    events: list[Event] = []
    hooks = Hooks()
    config = Config.local(name="node-1", bind=("127.0.0.1", 0), tcp_timeout=PATIENCE)
    gossip = Gossip(
        config, opened=opened.set, joined=lambda _: joined.set(), on_event=events.append, hooks=hooks
    )
    late = ("127.0.0.1", free_port())

    async def until_known(name: str) -> None:
        await until(lambda: {node.name for node in gossip.nodes()}, lambda names: name in names)

    with trio.fail_after(PATIENCE):
        async with (
            open_member(Config.local(name="first", bind=("127.0.0.1", 0))) as first,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(gossip.run)
            gossip.allow_joining()
            await opened.wait()
            gossip.set_seeds(tuple(f"{host}:{port}" for host, port in (first.address, late)))
            await joined.wait()
            await until_known("first")
            async with open_member(Config.local(name="late", bind=late)):
                await until_known("late")
            assert "127.0.0.1" in hooks.dialled
            nursery.cancel_scope.cancel()


def make(address: str, port: int = 0, **callbacks) -> Gossip:
    config = Config.local(name="node-1", bind=(address, port))
    return Gossip(
        config, opened=list, joined=lambda _: None, on_event=lambda _: None, hooks=Hooks(), **callbacks
    )


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM], ids=["TCP", "UDP"])
async def test_gossip_has_a_problem_until_its_port_is_free(kind: int, autojump_clock: object) -> None:
    reported: list[str] = []
    gossip = make("127.0.0.1", port := free_port(), failed=lambda: reported.append(gossip.problem))
    assert gossip.problem
    async with trio.open_nursery() as nursery:
        with socket.socket(type=kind) as other:
            other.bind(("127.0.0.1", port))
            nursery.start_soon(gossip.run)
            gossip.allow_joining()
            await trio.sleep(2 * ADDRESS_TIMEOUT)
            assert f"port {port}: Address already in use" in gossip.problem
            assert reported == [gossip.problem]
        await until(lambda: not gossip.problem)
        nursery.cancel_scope.cancel()


OLD, NEW = "127.0.0.1", "127.0.0.2"


@pytest.mark.parametrize(
    # The node's addresses after each change.  Gossip uses `OLD`, which was on eth0.
    ("steps", "expected"),
    [
        ([{}, {NEW: "eth0"}], NEW),
        ([{OLD: "eth0", NEW: "eth0"}, {NEW: "eth0"}], NEW),
        ([{OLD: "eth0", NEW: "eth0"}], OLD),
        ([{"2001:db8::1": "eth0", NEW: "eth1"}], OLD),
        ([{}, {OLD: "br0", NEW: "eth0"}], OLD),
        ([{"169.254.0.7": "eth0"}], OLD),
        ([{NEW: "eth0"}, {OLD: "eth0", NEW: "eth0"}], OLD),
    ],
    ids=["replaced", "new one first", "second one", "missing", "moved to a bridge", "link-local", "returned"],
)
async def test_gossip_follows_an_address_that_was_replaced(steps, expected, autojump_clock):
    gossip = make(OLD, port := free_port())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(gossip.run)
        gossip.allow_joining()
        for addresses in ({OLD: "eth0"}, *steps):
            gossip.set_node_addresses(addresses)
            await trio.sleep(2)
        assert (gossip.problem, gossip.address) == ("", expected)
        assert [(each.address, each.port) for each in gossip.nodes()] == [(expected, port)]
        nursery.cancel_scope.cancel()


async def test_gossip_replaces_an_address_that_the_node_never_gets(autojump_clock, monkeypatch) -> None:
    """After a change by DHCP, the kubelet may start the next speaker with the old address."""
    monkeypatch.setattr("speaker.dataplane.peers.gossip.source_address", lambda _: NEW)
    gossip = make("192.0.2.77", free_port())
    gossip.set_node_addresses({OLD: "eth1", NEW: "eth0"})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(gossip.run)
        gossip.allow_joining()
        await trio.sleep(ADDRESS_TIMEOUT - 1)
        assert gossip.problem, "the node may just be getting it"
        await until(lambda: (gossip.problem, gossip.address) == ("", NEW))
        nursery.cancel_scope.cancel()


@on_steady_clock
async def test_gossip_starts_on_a_new_port_only_when_a_peer_has_reached_it() -> None:
    gossip = make("127.0.0.1", port := free_port())
    async with (
        open_member(Config.local(name="peer", bind=("127.0.0.1", 0))) as peer,
        trio.open_nursery() as nursery,
    ):
        gossip.set_seeds((f"127.0.0.1:{peer.address[1]}",), protocols_to_test=("TCP", "UDP"))
        gossip.allow_joining()
        nursery.start_soon(gossip.run)
        began = trio.current_time()
        await until(lambda: f"its new TCP port {port}" in gossip.problem)
        assert trio.current_time() - began >= SILENT_ROUNDS * ROUND_INTERVAL, "the peers need time to dial"
        assert peer.node("node-1") is None
        peer.keep_joined([f"127.0.0.1:{port}"])
        await until(lambda: peer.node("node-1") and not gossip.problem)
        nursery.cancel_scope.cancel()


async def test_gossip_starts_on_an_untested_port_if_no_peer_runs(autojump_clock: object) -> None:
    gossip = make("127.0.0.1", free_port())
    gossip.set_seeds((f"127.0.0.1:{free_port()}",), protocols_to_test=("TCP", "UDP"))
    gossip.allow_joining()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(gossip.run)
        await until(lambda: not gossip.problem)
        nursery.cancel_scope.cancel()
