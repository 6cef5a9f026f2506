"""Tests how speakers tell each other open flows: when the sender goes on, and what the kernel knows then."""

from __future__ import annotations

import socket
import subprocess
import sys

import pytest
import trio
import trio.testing

from memberlist import Node, State
from speaker.balance import flows
from speaker.dataplane import flow_exchange, member_metadata
from speaker.dataplane.flow_exchange import OLDER_TIME, STORE_TIMEOUT, FlowExchange
from speaker.dataplane.member_metadata import Ability, MemberMetadata

VIP = socket.inet_aton("10.0.0.1")
LISTS = tuple(flows.list_flows("a", [VIP], {"4": {bytes(20): b"node"}}))
CURRENT = Ability.STORES_FLOWS | Ability.BALANCES
OLDER = Ability.BALANCES


class FakeGossip:
    """Has members that store flows after some seconds, or never."""

    def __init__(self, exchange: FlowExchange, members: dict[str, tuple[Ability, float]]) -> None:
        self._exchange, self._members = exchange, members
        self.sent: dict[str, list[bytes]] = {}
        self.dead: set[str] = set()

    def nodes(self):
        return tuple(
            make_node(name, abilities, name not in self.dead)
            for name, (abilities, _) in self._members.items()
        )

    async def send_reliably(self, names, messages):
        async with trio.open_nursery() as nursery:
            for name in names:
                self.sent.setdefault(name, []).extend(messages)
                nursery.start_soon(self._store, name, messages)

    async def _store(self, name, messages):
        await trio.sleep(self._members[name][1])
        for message in messages:
            answer = flows.encode(flows.Stored(name, flows.digest(message)))
            self._exchange.receive(answer, set, lambda *_: None)


def make_node(name, abilities, reachable):
    meta = member_metadata.encode(MemberMetadata(abilities=int(abilities)))
    return Node(name, "10.0.0.9", 7946, State.ALIVE, reachable, 1, meta, 0.0)


async def send(members, dead_after=None):
    """Send flows to members, and return the messages for each and the seconds that this took."""
    exchange = FlowExchange("a")
    gossip = FakeGossip(exchange, {"a": (CURRENT, 0.0), **members})
    begin = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(exchange.send, gossip, LISTS)
        if dead_after:
            await trio.sleep(dead_after)
            gossip.dead.add("b")
    exchange.close()
    return gossip.sent, trio.current_time() - begin


async def test_the_sender_goes_on_as_soon_as_all_have_stored_the_flows(autojump_clock):
    sent, took = await send({"b": (CURRENT, 0.01), "c": (CURRENT, 0.03)})
    assert took == pytest.approx(0.03)
    assert sent == {"b": [*LISTS], "c": [*LISTS]}


async def test_older_speakers_get_time_and_others_no_message(autojump_clock):
    sent, took = await send({"b": (OLDER, 0.0), "metallb": (Ability(0), 0.0)})
    assert took == pytest.approx(OLDER_TIME)
    assert sent == {"b": [*flows.encode_for_older(flows.decode(LISTS[0]))]}


async def test_nobody_waits_for_a_member_that_dies(autojump_clock):
    _, took = await send({"b": (CURRENT, 60.0), "c": (CURRENT, 0.01)}, dead_after=0.05)
    assert took < 0.2


async def test_a_speaker_that_does_not_answer_delays_the_others_only_for_a_while(autojump_clock):
    _, took = await send({"b": (CURRENT, 60.0)})
    assert took == pytest.approx(STORE_TIMEOUT)


async def test_nobody_waits_for_flows_that_have_just_been_opened(autojump_clock):
    """Older speakers do not get them, because they never forget them."""
    exchange = FlowExchange("a")
    members = {"b": (CURRENT, 60.0), "c": (CURRENT, 0.0), "older": (OLDER, 0.0)}
    gossip = FakeGossip(exchange, members)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(exchange.run)
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(2):
            exchange.send_later(gossip, LISTS)
            await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    exchange.close()
    assert gossip.sent == {name: [*LISTS, *LISTS] for name in "bc"}


async def test_a_speaker_that_starts_gets_all_known_flows(monkeypatch, autojump_clock):
    """Two others send them, because the node with the address may die in this moment."""
    monkeypatch.setattr(flow_exchange, "list_known", lambda sender: [*LISTS])
    greeters = set()
    for name in "abcd":
        exchange = FlowExchange(name)
        gossip = FakeGossip(exchange, dict.fromkeys("abcde", (CURRENT, 0.0)))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(exchange.run)
            await trio.testing.wait_all_tasks_blocked()
            exchange.update_members(frozenset("abcd"))
            await exchange.send(gossip, LISTS)
            gossip.sent.clear()
            exchange.update_members(frozenset("abcde"))
            exchange.update_members(frozenset("abcde"))
            await trio.sleep(1)
            nursery.cancel_scope.cancel()
        exchange.close()
        sent = {to: messages for to, messages in gossip.sent.items() if to == "e"}
        assert sent in ({}, {"e": [*LISTS]})
        greeters |= {name} if sent else set()
    assert greeters == {"a", "b"}


async def test_a_speaker_that_starts_gets_an_answer_when_its_kernel_knows_the_flows(monkeypatch):
    """Otherwise it would take a VIP over, and end the open connections."""
    learned, answered, answers = trio.Event(), trio.Event(), []

    class Learning(FakeGossip):
        async def _store(self, name, messages):
            await learned.wait()
            await super()._store(name, messages)

    def answer(*message):
        answers.append(message)
        answered.set()

    monkeypatch.setattr(flow_exchange, "list_known", lambda sender: [*LISTS])
    monkeypatch.setattr(flow_exchange, "store", lambda message, owned: None)
    exchange = FlowExchange("a")
    members = {"a": (CURRENT, 0.0)}
    gossip = Learning(exchange, members)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(exchange.run)
        await trio.testing.wait_all_tasks_blocked()
        exchange.update_members(frozenset("a"))
        await exchange.send(gossip, ())
        members["b"] = (CURRENT, 0.0)
        exchange.update_members(frozenset("ab"))
        question = flows.encode(flows.FlowList("b", "4", b"", b""))
        exchange.receive(question, set, answer)
        await trio.to_thread.run_sync(exchange._writer.submit(int).result)
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert not answers
        learned.set()
        with trio.fail_after(60):
            await answered.wait()
        assert answers == [("b", flows.encode(flows.Stored("a", flows.digest(question))))]
        nursery.cancel_scope.cancel()
    exchange.close()


@pytest.mark.parametrize("problem", [None, OSError(28, "No space left on device")])
async def test_each_list_gets_an_answer(monkeypatch, problem):
    """Also if the kernel refuses the flows."""

    def store(message, owned):
        assert (message, owned) == (flows.decode(LISTS[0]), {VIP})
        if problem:
            raise problem

    monkeypatch.setattr(flow_exchange, "store", store)
    exchange, answers = FlowExchange("b"), trio.Event()

    def answer(speaker, payload):
        assert (speaker, flows.decode(payload)) == ("a", flows.Stored("b", flows.digest(LISTS[0])))
        answers.set()

    assert exchange.receive(LISTS[0], lambda: ["10.0.0.1"], answer)
    await answers.wait()
    exchange.close()


async def test_other_messages_are_left_to_others():
    exchange = FlowExchange("b")
    assert not exchange.receive(b"\xc1crier\x02", set, lambda *_: None)
    assert exchange.receive(b"\xc1flows\x02invalid", set, lambda *_: None)
    exchange.close()


@pytest.mark.netns
def test_the_kernel_forgets_flows_that_are_no_longer_in_the_list():
    """Otherwise a new connection from the same port would follow the old one when the address moves."""
    script = """
from speaker.balance import flows, ruleset
from speaker.balance.nftables import Kernel, Transaction
from speaker.dataplane import flow_exchange
create = Transaction(ruleset.TABLE)
ruleset.create(create, "a")
Kernel().commit(create)
vips = [bytes((10, 0, 0, last)) for last in range(3)]
key = lambda vip, port: ruleset.flow_key(bytes(4), port.to_bytes(2), vips[vip], bytes(2), b"\\6")

def tell(sender, vip, known, answered=(), complete=True):
    known = {key(vip, port): node for port, node in known.items()}
    (message,) = flows.list_flows(sender, [vips[vip]] if complete else [], {"4": known})
    flow_exchange.store(flows.decode(message), answered)

def read():
    known = Kernel.read(ruleset.TABLE, "flows4", 100)
    assert all(7000 < element.left <= 7200 for element in known.values()), known
    return {key: element.value for key, element in known.items()}

tell("a", 0, {1: b"aaaa", 2: b"aaaa", 3: b"aaaa"})
tell("b", 1, {1: b"bbbb"})
tell("b", 0, {2: b"bbbb", 3: b"aaaa"})
tell("a", 2, {1: b"aaaa"}, answered={vips[2]})
assert read() == {key(0, 2): b"bbbb", key(0, 3): b"aaaa", key(1, 1): b"bbbb"}, read()
tell("", 0, {4: b"aaaa"}, complete=False)
tell("", 0, {3: b"cccc", 5: b"cccc"}, complete=False)
assert len(read()) == 5 and {read()[key(0, port)] for port in (3, 5)} == {b"cccc"}
tell("a", 0, {2: b"bbbb"})
older = ruleset.FAMILIES[0].name.encode() + key(0, 4) + b"aaaa"
flow_exchange.store(flows.decode(b"\\xc1flows\\x01" + older))
assert len(read()) == 3
assert [len(flows.decode(each).elements) for each in flow_exchange.list_known("a")] == [3]

# A flow that has ended unnoticed does not live longer because one speaker after another tells it.
flow = {"4": {key(2, 7): b"aaaa"}}
(message,) = flows.list_flows("a", [vips[2]], flow, {key(2, 7): 1000.0})
for _ in range(3):
    flow_exchange.store(flows.decode(message))
    left = Kernel.read(ruleset.TABLE, "flows4", 100)[key(2, 7)].left
    assert 800 < left <= 1000, left
    (message,) = flow_exchange.list_known("b")

# One whose end is told lives only for a moment, known before or not.
for port in (7, 8):
    (message,) = flows.list_flows("", (), {"4": {key(2, port): b"aaaa"}}, {key(2, port): 0.0})
    flow_exchange.store(flows.decode(message))
    assert Kernel.read(ruleset.TABLE, "flows4", 100)[key(2, port)].left <= 64
print("stored")
"""
    done = subprocess.run(
        ["unshare", "--net", sys.executable, "-c", script], capture_output=True, text=True, timeout=60
    )
    assert "stored" in done.stdout, done.stderr
