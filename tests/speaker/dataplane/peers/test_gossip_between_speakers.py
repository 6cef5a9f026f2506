"""Tests what two speakers exchange by gossip, over loopback.  `Speaker` records the calls of `Gossip`."""

import socket
from contextlib import asynccontextmanager

import trio

from memberlist import Config, State, UserMessage
from memberlist.wire import codec
from memberlist.wire.messages import Alive
from speaker.dataplane.peers import gossip
from speaker.dataplane.peers.gossip import Gossip
from tests.speaker.dataplane.peers.gossip_hooks import Hooks
from tests.tools.virtual.steady import on_steady_clock
from tests.tools.waiting import PATIENCE, until


class Speaker(Hooks):
    def __init__(self, name):
        super().__init__()
        self.name, self.opened, self.joined, self.events = name, trio.Event(), [], []
        self.gossip = Gossip(
            Config.local(name=name, bind=("127.0.0.1", 0), tcp_timeout=PATIENCE),
            opened=self.opened.set,
            joined=self.joined.append,
            on_event=self.events.append,
            hooks=self,
        )
        self.gossip.set_metadata(b"first")

    @property
    def port(self):
        return self.gossip.node(self.name).port

    def get_state(self, *, join):
        return f"records of {self.name}".encode()

    def join(self, other):
        self.gossip.set_seeds((f"127.0.0.1:{other.port}",))


@asynccontextmanager
async def run_speakers(*speakers):
    with trio.fail_after(PATIENCE):
        async with trio.open_nursery() as nursery:
            for speaker in speakers:
                nursery.start_soon(speaker.gossip.run)
                speaker.gossip.allow_joining()
                await speaker.opened.wait()
            yield
            nursery.cancel_scope.cancel()


@on_steady_clock
async def test_speakers_exchange_records_messages_and_metadata_until_one_leaves():
    a, b = Speaker("a"), Speaker("b")
    async with run_speakers(a, b):
        a.join(b)
        await until(lambda: (a.states[:1], b.states[:1]) == ([b"records of b"], [b"records of a"]))
        await until(lambda: b.gossip.node("a") and b.gossip.node("a").meta == b"first")
        await until(lambda: a.joined[-1:] == [True])
        a.gossip.send(["b"], b"who has the VIP?")
        await until(lambda: UserMessage(b"who has the VIP?") in b.events)
        a.gossip.set_metadata(b"second")
        await until(lambda: b.gossip.node("a").meta == b"second")
        await a.gossip.leave()
        await until(lambda: b.gossip.node("a").state is State.LEFT)
    assert (a.gossip.nodes(), a.gossip.statistics()) == ((), None)


@on_steady_clock
async def test_a_speaker_that_has_only_heard_of_a_peer_has_joined_but_lacks_the_list_of_members(monkeypatch):
    monkeypatch.setattr(gossip, "LIST_TIMEOUT", 0.0)
    a, b, c = map(Speaker, "abc")
    async with run_speakers(a, b, c):
        assert a.joined == [], "it is alone"
        alive = codec.encode(Alive(1, "b", socket.inet_aton("127.0.0.1"), b.port))
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.sendto(alive, ("127.0.0.1", a.port))
        await until(lambda: a.joined)
        assert a.joined == [False]
        a.join(c)
        await until(lambda: a.joined == [False, True])


@on_steady_clock
async def test_a_speaker_joins_the_seeds_that_it_has_got_before_its_port_was_open():
    a, b = Speaker("a"), Speaker("b")
    async with run_speakers(b):
        a.join(b)
        async with run_speakers(a):
            await until(lambda: b.gossip.node("a"))
