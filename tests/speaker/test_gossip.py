"""The speaker's membership in the gossip cluster."""

import trio

from memberlist import Config, Event, open_member
from speaker.dataplane.gossip import Gossip
from tests.places import free_port
from tests.waiting import PATIENCE, until


class Hooks:
    def __init__(self) -> None:
        self.dialled: list[str] = []
        self.states: list[bytes] = []

    def reconnecting(self, address: str) -> None:
        self.dialled.append(address)

    def inform_first(self, name: str) -> tuple[str, ...]:
        return ()

    def get_state(self, *, join: bool) -> bytes:
        return b"records"

    def merge_state(self, state: bytes) -> None:
        self.states.append(state)


async def test_a_speaker_joins_its_seeds_and_those_that_start_late() -> None:
    opened, joined = trio.Event(), trio.Event()
    events: list[Event] = []
    hooks = Hooks()
    config = Config.local(name="node-1", bind=("127.0.0.1", 0), tcp_timeout=PATIENCE)
    gossip = Gossip(config, opened=opened.set, joined=joined.set, on_event=events.append, hooks=hooks)
    late = ("127.0.0.1", free_port())

    async def until_known(name: str) -> None:
        await until(lambda: {node.name for node in gossip.nodes()}, lambda names: name in names)

    with trio.fail_after(PATIENCE):
        async with (
            open_member(Config.local(name="first", bind=("127.0.0.1", 0))) as first,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(gossip.run)
            gossip.open()
            await opened.wait()
            gossip.set_seeds(tuple(f"{host}:{port}" for host, port in (first.address, late)))
            await joined.wait()
            await until_known("first")
            async with open_member(Config.local(name="late", bind=late)):
                await until_known("late")
            assert "127.0.0.1" in hooks.dialled
            nursery.cancel_scope.cancel()
