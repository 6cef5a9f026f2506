"""Tests the public methods of `Member`, with real sockets on loopback.

`with_drivers` runs a test with trio, asyncio and a `BlockingMember`, or with those that it names.
`config(name)` has settings for a free port, with the fast failure detector (`watch`); an interval of 0 turns
a task off.  `open_cluster` opens members that have joined each other.  A member that closes does not `leave`,
so it looks crashed.  `PATIENCE` is a timeout that only a failing test reaches.  `next_event` skips
`TIMING_EVENTS`, which a busy machine can cause.  A `Delegate` has the application's hooks.  The *label* is
the cluster's name in each packet, and an *incarnation* the version number of a member's state.  `members()`
and `member_names` omit the members that are dead or have left; `nodes()` includes them.
"""

import dataclasses
import errno
import random
import socket
import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import Mock, patch

import anyio
import pytest

from memberlist import (
    Config,
    ConfigError,
    Delegate,
    Event,
    Joined,
    JoinError,
    Keyring,
    Lagged,
    Left,
    MemberlistError,
    Node,
    State,
    Timeout,
    Unreachable,
    Updated,
    UserMessage,
)
from memberlist.driver.member import MAX_BURST
from memberlist.wire import lzw
from memberlist.wire.codec import MAX_USER_STATE
from memberlist.wire.packet import MAX_PAYLOAD
from tests.memberlist.drivers import open_member, with_drivers
from tests.memberlist.local_members import (
    TIMING_EVENTS,
    address_of,
    config,
    member_names,
    next_event,
    open_cluster,
)
from tests.tools.waiting import PATIENCE, eventually, until

# ------------------------------------------------------------------------------------------- joining


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"compress": False},
        {"label": "blue"},
        {"keyring": Keyring([bytes(32)]), "label": "blue"},
        {"keyring": Keyring([bytes(16)]), "protocol_version": 1},
        {"host": "::1"},
        {"host": "::", "advertise": ("::1", 0)},
        {"host": "::", "advertise": ("127.0.0.1", 0)},
    ],
    ids=str,
)
@with_drivers()
async def test_members_find_one_another(settings: dict[str, Any]) -> None:
    async with open_cluster("a", "b", "c", **settings) as members:
        async for attempt in eventually():
            with attempt:
                for member in members:
                    assert member_names(member) == ["a", "b", "c"]
                    assert all(node.reachable and node.state is State.ALIVE for node in member.members())
        assert {member.statistics().packets_dropped for member in members} == {0}


@with_drivers()
async def test_the_first_incarnation_is_the_unix_time() -> None:
    """So it is higher after a restart, and old messages about the member no longer count."""
    before = int(time.time())
    async with open_member(config("a")) as a:
        assert before <= a.members()[0].incarnation <= time.time()


@with_drivers()
async def test_join_counts_the_members_that_answered() -> None:
    async with open_member(config("a")) as a, open_member(config("b")) as b:
        # The member's own address and the closed port do not count.
        assert await b.join([address_of(b), address_of(a), "127.0.0.1:1"]) == 1
        assert await b.join([address_of(b)]) == 0
        async with open_member(config("c")) as c:
            assert await c.join([address_of(a), address_of(b)]) == 2


@pytest.mark.parametrize(
    ("address", "why"),
    [
        ("127.0.0.1:1", "^127.0.0.1:1: Connection refused$"),
        ("name.invalid", "name.invalid: cannot be resolved"),
        ("127.0.0.1:99999", "'127.0.0.1:99999': port '99999' is not a number from 1 to 65535"),
        ("/127.0.0.1", "the name in front of the slash is empty"),
        (":7946", "':7946': there is no host"),
    ],
)
@with_drivers()
async def test_a_failed_join_gives_the_reason(address: str, why: str) -> None:
    async with open_member(config("a")) as member:
        with pytest.raises(JoinError, match=why):
            await member.join([address])


@with_drivers()
async def test_a_name_may_be_required() -> None:
    async with open_member(config("a")) as a, open_member(config("b", require_node_names=True)) as b:
        with pytest.raises(JoinError, match="require_node_names wants name/address"):
            await b.join([address_of(a)])
        assert await b.join([f"a/{address_of(a)}"]) == 1


@with_drivers()
async def test_a_port_in_use_is_a_clear_error() -> None:
    async with open_member(config("a")) as member:
        taken = Config.lan(name="b", bind=member.address)
        with pytest.raises(
            ConfigError, match=r"^bind: 127\.0\.0\.1 port \d+: Address already in use; another program has it"
        ):
            async with open_member(taken):
                raise AssertionError


@with_drivers()
async def test_a_kernel_without_ipv6_is_a_clear_error() -> None:
    refusal = OSError(errno.EAFNOSUPPORT, "")
    without_ipv6 = patch("memberlist.driver.opening.socket", socket=Mock(side_effect=refusal))
    with without_ipv6, pytest.raises(ConfigError, match=r"^bind: ::1 port 0: Address family not supported"):
        async with open_member(config("a", "::1")):
            raise AssertionError


@with_drivers()
async def test_an_address_of_another_host_is_a_clear_error() -> None:
    with pytest.raises(ConfigError, match=r"^bind: 192\.0\.2\.1 port 0: Cannot assign requested address$"):
        async with open_member(config("a", "192.0.2.1")):
            raise AssertionError


@pytest.mark.parametrize(
    ("ours", "others"),
    [
        ({"keyring": Keyring([bytes(16)])}, {"keyring": Keyring([bytes(15) + b"x"])}),
        ({"keyring": Keyring([bytes(16)])}, {}),
        ({}, {"keyring": Keyring([bytes(16)])}),
        ({"label": "blue"}, {"label": "green"}),
        ({"label": "blue"}, {}),
        ({}, {"label": "blue"}),
    ],
    ids=str,
)
@with_drivers()
async def test_members_with_another_key_or_label_stay_apart(
    ours: dict[str, Any], others: dict[str, Any]
) -> None:
    async with open_member(config("a", **ours)) as a, open_member(config("b", **others)) as b:
        with pytest.raises(JoinError):
            await b.join([address_of(a)])
        assert (member_names(a), member_names(b)) == (["a"], ["b"])


@with_drivers()
async def test_keys_can_be_rotated_while_members_run() -> None:
    old, new = bytes(16), b"x" * 16
    rings = {name: Keyring([old]) for name in "ab"}
    async with (
        open_member(config("a", keyring=rings["a"])) as a,
        open_member(config("b", keyring=rings["b"])) as b,
    ):
        for ring in rings.values():
            ring.add(new)
        for ring in rings.values():
            ring.use(new)
        for ring in rings.values():
            ring.remove(old)
        await b.join([address_of(a)])
        assert member_names(b) == ["a", "b"]


@with_drivers()
async def test_a_join_to_a_silent_listener_times_out() -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:
        async with open_member(config("a", tcp_timeout=0.1)) as member:
            with anyio.fail_after(PATIENCE), pytest.raises(JoinError, match=r"no answer in 0\.1 s"):
                await member.join([f"127.0.0.1:{mute.getsockname()[1]}"])


@with_drivers()
async def test_a_cancelled_join_leaves_a_working_member() -> None:
    with socket.create_server(("127.0.0.1", 0)) as mute:
        async with open_member(config("a")) as a, open_member(config("b")) as b:
            with anyio.move_on_after(0.05) as scope:
                await a.join([f"127.0.0.1:{mute.getsockname()[1]}"])
            assert scope.cancelled_caught
            assert await a.join([address_of(b)]) == 1
            assert member_names(a) == ["a", "b"]


@pytest.mark.parametrize("call", ["update", "ping", "send_reliable", "leave"])
@with_drivers()
async def test_cancelled_calls_leave_the_cluster_consistent(call: str) -> None:
    async with open_cluster("a", "b", "c") as (a, b, c):
        calls: dict[str, Callable[[], Awaitable[object]]] = {
            "update": a.update,
            "ping": lambda: a.ping("b"),
            "send_reliable": lambda: a.send_reliable("b", bytes(10_000)),
            "leave": a.leave,
        }
        for seconds in (0.0, 0.0005, 0.002):  # at the first checkpoint, and somewhere on the way
            with anyio.move_on_after(seconds):
                await calls[call]()
        remaining = ["b", "c"] if call == "leave" else ["a", "b", "c"]
        for member in (b, c):
            await until(lambda member=member: member_names(member) == remaining)  # type: ignore[misc]
        assert await b.ping("c", PATIENCE) > 0
        assert await a.ping("b", PATIENCE) > 0, "a member that has left still answers"


@with_drivers()
async def test_a_join_fails_if_the_delegate_refuses_the_merge() -> None:
    class Strict(Delegate):
        def refuse_merge(self, nodes: tuple[Node, ...]) -> str:
            return "closed society"

    # `a` accepts `b`.  So `a` must send nothing else, or `b` would learn about it after all.
    silent = config("a", watch=False, probe_interval=0, gossip_nodes=0, push_pull_interval=0)
    async with open_member(silent) as a, open_member(config("b"), delegate=Strict()) as b:
        with pytest.raises(JoinError, match="merge refused: closed society"):
            await b.join([address_of(a)])
        assert member_names(b) == ["b"]


# -------------------------------------------------------------------------------- running members


@with_drivers()
async def test_a_silent_member_is_unreachable_to_the_others() -> None:
    async with open_cluster("a", "b") as (a, b):
        async with open_member(config("c")) as c:
            await c.join([address_of(a)])
            await until(lambda: len(member_names(b)) == 3)
        await until(lambda: "c" not in [node.name for node in a.members() if node.reachable])
        await until(lambda: "c" not in [node.name for node in b.members() if node.reachable])


@with_drivers()
async def test_a_leave_is_reported_as_one() -> None:
    async with open_cluster("a", "b") as (a, b):
        with anyio.fail_after(PATIENCE):
            await b.leave(timeout=PATIENCE)
        await until(lambda: member_names(a) == ["a"])
        assert {node.name: node.state for node in a.nodes()} == {"a": State.ALIVE, "b": State.LEFT}
        assert member_names(b) == ["a"]
        with pytest.raises(JoinError, match="open a new one to return"):
            await b.join([address_of(a)])


@with_drivers()
async def test_a_leave_that_is_not_gossiped_times_out() -> None:
    async with open_cluster("a", "b", gossip_interval=0, probe_interval=0, watch=False) as (_, b):
        with pytest.raises(Timeout, match=r"not finished in 0\.01 s"):
            await b.leave(timeout=0.01)


@pytest.mark.system  # the real time is its subject
@pytest.mark.alone
@with_drivers("trio", "asyncio")
async def test_a_blocked_event_loop_causes_no_suspicion() -> None:
    async with open_cluster("a", "b", "c") as members:
        observed: list[Event] = []
        for member in members:
            member.observe(observed.append)
        time.sleep(0.5)  # noqa: ASYNC251 - this is the stall
        events = members[0].events()
        members[1].send("a", b"after the stall")
        with anyio.fail_after(PATIENCE):
            assert isinstance(await next_event(events), UserMessage)
        with anyio.move_on_after(0.4):  # twice the time that `watch` needs to detect a failure
            await anyio.sleep_forever()
        assert [event for event in observed if isinstance(event, Unreachable)] == []
        # `late_max` is the longest delay of a timer, so the members did notice the stall.
        assert max(member.statistics().late_max for member in members) > 0.2


@with_drivers()
async def test_metadata_that_is_too_large_is_a_clear_error() -> None:
    class Meta(Delegate):
        size = 513

        def node_meta(self, limit: int) -> bytes:
            return bytes(self.size)

    meta, error = Meta(), "metadata of 513 bytes, at most 512 fit"
    with pytest.raises(MemberlistError, match=f"^{error}$"):
        async with open_member(config("a"), delegate=meta):
            pass
    meta.size = 512
    async with open_member(config("a"), delegate=meta) as a:
        meta.size = 513
        with pytest.raises(MemberlistError, match=f"^{error}$"):
            await a.update()  # reads `node_meta` again, to gossip it
        assert [node.meta for node in a.members()] == [bytes(512)]


@with_drivers()
async def test_metadata_arrives_with_the_join_and_with_an_update() -> None:
    class Meta(Delegate):
        text = b"first"

        def node_meta(self, limit: int) -> bytes:
            return self.text

    meta = Meta()
    async with open_member(config("a")) as a, open_member(config("b"), delegate=meta) as b:
        await b.join([address_of(a)])
        assert {node.name: node.meta for node in a.members()} == {"a": None, "b": b"first"}
        meta.text = b"second"
        events = a.events()
        await b.update(timeout=PATIENCE)
        with anyio.fail_after(PATIENCE):
            event = await next_event(events)
        assert isinstance(event, Updated)
        assert event.node.meta == b"second"


@with_drivers()
async def test_user_messages_arrive_over_udp_and_over_tcp() -> None:
    async with open_cluster("a", "b", keyring=Keyring([bytes(32)])) as (a, b):
        inbox = b.events()
        a.send("b", b"best effort")
        with anyio.fail_after(PATIENCE):
            assert await next_event(inbox) == UserMessage(b"best effort")
            await a.send_reliable("b", bytes(200_000))
            assert await next_event(inbox) == UserMessage(bytes(200_000))
        with pytest.raises(MemberlistError, match="c: no such member"):
            a.send("c", b"")


@with_drivers()
async def test_user_messages_have_a_size_limit() -> None:
    async with open_cluster("a", "b", keyring=Keyring([bytes(32)]), label="blue") as (a, b):
        inbox = b.events()
        a.send("b", bytes(MAX_PAYLOAD))
        with anyio.fail_after(PATIENCE):
            assert await next_event(inbox) == UserMessage(bytes(MAX_PAYLOAD))
        with pytest.raises(MemberlistError, match=f"{MAX_PAYLOAD + 1} bytes"):
            a.send("b", bytes(MAX_PAYLOAD + 1))
        with pytest.raises(MemberlistError, match="is not within"):
            await a.send_reliable("b", bytes(MAX_USER_STATE + 1))


@with_drivers()
async def test_a_state_that_is_too_large_fails_the_join_but_not_the_member() -> None:
    """The member list and the application's state can each be valid, but too large together."""

    class Full(Delegate):
        def local_state(self, join: bool) -> bytes:
            return bytes(MAX_USER_STATE)

    settings = config("a", keyring=Keyring([bytes(32)]), compress=False)
    other = dataclasses.replace(settings, name="b")
    async with open_member(settings, delegate=Full()) as a, open_member(other) as b:
        with anyio.fail_after(PATIENCE):
            with pytest.raises(JoinError, match="closed without an answer"):
                await b.join([address_of(a)])
            with pytest.raises(JoinError, match="bytes encrypted; at most"):
                await a.join([address_of(b)])
        # In the first join, `a` has received and merged the list of `b`.  Only sending its own has failed.
        assert member_names(a) == ["a", "b"], "it has merged the answer"


@with_drivers("trio", "asyncio")
async def test_other_tasks_run_during_a_large_message(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compression in one piece would delay the replies to pings, and so would a thread on a busy machine."""
    turns, measured = 0, {}

    def measure(work: Callable[..., Any]) -> Callable[..., Any]:
        def steps(*arguments: Any) -> Any:
            began, result = turns, (yield from work(*arguments))
            if len(arguments[0]) > 100_000:  # a small push/pull can come at any time
                measured[work.__name__] = turns - began, threading.current_thread() is threading.main_thread()
            return result

        return steps

    async def count_turns() -> None:
        nonlocal turns
        while True:
            turns += 1
            await anyio.lowlevel.checkpoint()

    for name in ("compress_in_steps", "decompress_in_steps"):
        monkeypatch.setattr(lzw, name, measure(getattr(lzw, name)))
    async with (
        open_cluster("a", "b", keyring=Keyring([bytes(32)])) as (a, b),
        anyio.create_task_group() as tasks,
    ):
        inbox, payload = b.events(), random.Random(1).randbytes(200_000)
        tasks.start_soon(count_turns)
        with anyio.fail_after(PATIENCE):
            await a.send_reliable("b", payload)
            assert await next_event(inbox) == UserMessage(payload)
        tasks.cancel_scope.cancel()
    assert measured.keys() == {"compress_in_steps", "decompress_in_steps"}
    for turns_of_other_task, ran_in_main_thread in measured.values():
        assert turns_of_other_task > 20
        assert ran_in_main_thread


@with_drivers("trio")
async def test_the_member_list_is_not_built_for_a_refused_connection() -> None:
    """It takes 10 ms among 1,000 members, and a member dials a missing one five times a second."""
    asked = []  # building the list also calls `local_state`

    class Asked(Delegate):
        def local_state(self, join: bool) -> bytes:
            asked.append(join)
            return b""

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        async with open_member(config("a"), delegate=Asked()) as member:
            with pytest.raises(JoinError):
                await member.join([closed.getsockname()])
    assert asked == []


# ---------------------------------------------------------------------------------- open and close


@with_drivers()
async def test_exceptions_of_the_block_are_not_wrapped() -> None:
    with pytest.raises(KeyError, match="mine"):
        async with open_member(config("a")):
            raise KeyError("mine")


@with_drivers()
async def test_a_cancelled_block_ends() -> None:
    with anyio.move_on_after(0.01) as scope:
        async with open_member(config("a")):
            await anyio.sleep_forever()
    assert scope.cancelled_caught


@with_drivers()
async def test_the_port_is_free_again_afterwards() -> None:
    async with open_member(config("a")) as member:
        address = member.address
    async with open_member(Config.lan(name="a", bind=address)) as member:
        assert member.address == address


@with_drivers("trio", "asyncio")
async def test_a_slow_reader_learns_how_many_events_it_missed() -> None:
    async with open_member(config("a")) as a:
        slow, quick = a.events(capacity=2), a.events()
        for number in range(5):
            a._notify(UserMessage(b"%d" % number))  # publishes an event
        with anyio.fail_after(PATIENCE):
            assert [await anext(slow) for _ in range(3)] == [UserMessage(b"0"), UserMessage(b"1"), Lagged(3)]
            a._notify(UserMessage(b"5"))
            assert await anext(slow) == UserMessage(b"5")
            assert [await anext(quick) for _ in range(6)] == [UserMessage(b"%d" % n) for n in range(6)]


@with_drivers("trio", "asyncio")
async def test_events_end_with_the_membership() -> None:
    async with open_member(config("a")) as a:
        events = a.events()
        a._notify(UserMessage(b"last"))
    assert [event async for event in events] == [UserMessage(b"last")]


@with_drivers()
async def test_observers_are_called_at_once_and_their_errors_are_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    def broken(event: Event) -> None:
        raise RuntimeError("the application's mistake")

    observed: list[Event] = []
    async with open_member(config("a")) as a, open_member(config("b")) as b:
        a.observe(broken)
        stop = a.observe(observed.append)
        await b.join([address_of(a)])
        await until(lambda: len(member_names(a)) == 2)
        assert [type(event) for event in observed if not isinstance(event, TIMING_EVENTS)] == [Joined]
        stop()
        stop()
        await b.leave(timeout=PATIENCE)
        await until(lambda: len(member_names(a)) == 1)
        assert [type(event) for event in observed if not isinstance(event, TIMING_EVENTS)] == [Joined]
    assert "observer_failed" in caplog.messages
    assert Left not in [type(event) for event in observed]


# ------------------------------------------------------------------------------ ping and statistics


@with_drivers("trio", "asyncio")
async def test_a_ping_returns_the_round_trip_time() -> None:
    async with open_cluster("a", "b", probe_interval=0) as (a, b):
        before = a.nodes()
        assert 0 < await a.ping("b", timeout=PATIENCE) < PATIENCE
        assert 0 < await a.ping("a", timeout=PATIENCE) < PATIENCE
        assert a.nodes() == before
        async with anyio.create_task_group() as tasks:
            for _ in range(20):
                tasks.start_soon(b.ping, "a", PATIENCE)
        assert not a._pending_pings  # neither the driver nor the protocol keeps a finished ping
        assert not a._core._pings


@with_drivers("trio", "asyncio")
async def test_an_unanswered_ping_is_a_timeout() -> None:
    async with open_member(config("a", probe_interval=0)) as a:
        async with open_member(config("b")) as b:
            await b.join([address_of(a)])
            await until(lambda: member_names(a) == ["a", "b"])
            place = b.address
        with pytest.raises(
            Timeout, match=rf"^b \({place[0]} port {place[1]}\): no answer to a ping in 0.05 s"
        ):
            await a.ping("b", timeout=0.05)
        with pytest.raises(MemberlistError, match=r"^c: no such member$"):
            await a.ping("c")
        assert not a._pending_pings
        assert not a._core._pings


@with_drivers()
async def test_statistics_count_what_happens() -> None:
    async with open_cluster("a", "b", probe_interval=0.05, probe_timeout=0.05) as (a, _):
        async for attempt in eventually():
            with attempt:
                statistics = a.statistics()
                assert statistics.members == 2
                assert set(statistics.rtts) == {"b"}
                assert statistics.watched == {"b": False}  # not suspected
                assert not statistics.isolated
                assert 0 < statistics.rtts["b"] < PATIENCE
                assert statistics.probes >= 1
                assert statistics.probes_failed <= statistics.probes
                assert statistics.packets_received >= 1
                assert statistics.packets_sent >= 1
                assert statistics.packets_dropped == 0
                assert statistics.messages["Ack"] >= 1
                assert sum(statistics.messages.values()) >= statistics.packets_received


@with_drivers()
async def test_without_permission_to_ping_hosts_a_member_still_works(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr("memberlist.driver.member.HostPings", refuse)
    async with open_cluster("a", "b", ping_hosts=True) as (a, _):
        assert member_names(a) == ["a", "b"]


@with_drivers("trio", "asyncio")
async def test_a_message_to_many_members_leaves_in_bursts_and_reaches_all() -> None:
    async with open_cluster("a", "b") as (a, b):
        await until(lambda: a.node("b"))
        events, before = b.events(), a.statistics().packets_sent
        a.send_many(["b", "unknown"] * 3 * MAX_BURST, b"hello")
        assert a.statistics().packets_sent - before == MAX_BURST  # the rest leaves after the call
        for _ in range(3 * MAX_BURST):
            while not isinstance(await next_event(events), UserMessage):
                pass
        assert a.node("unknown") is None
