"""Tests calls with default arguments, and with the kinds of addresses that programs have.

The first two tests use the protocol core of one member, without I/O.  Its `leave` and `update` return a
token, and the effect `BroadcastFinished(token)` ends the caller's wait.  `Dead(1, "a", "a")` means that a
leaves.  The other tests use real members on loopback.
"""

from ipaddress import ip_address, ip_network

import pytest

from memberlist import Config, JoinError, open_member
from memberlist.effects import BroadcastFinished
from memberlist.wire.messages import Dead
from tests.memberlist.local_members import config, member_names, open_cluster
from tests.memberlist.one_core import SENDER, add_members, run_timers, start_core


def test_leave_ends_when_the_last_other_member_leaves() -> None:
    core = add_members(start_core(), "a", "b")
    finished = BroadcastFinished(core.leave(0.0)[0])
    assert finished not in core.handle_packet([Dead(1, "a", "a")], SENDER, 0.0)
    assert finished in core.handle_packet([Dead(1, "b", "b")], SENDER, 0.0)


@pytest.mark.parametrize("settings", [{"gossip_interval": 0.5}, {"retransmit_mult": 9}])
def test_the_default_timeout_follows_the_settings(settings: dict[str, float]) -> None:
    """`broadcast_time` is the default timeout.  With these settings, gossip takes more than a second."""
    core = add_members(start_core(probe_interval=0, **settings), "a")  # no probes, which a would fail
    finished = BroadcastFinished(core.update(0.0)[0])
    assert finished not in run_timers(core, 0.0, 1.0)
    assert finished in run_timers(core, 1.0, core.broadcast_time())


@pytest.mark.parametrize("others", [(), ("b",)])
async def test_join_names_a_member_with_the_same_name(others: tuple[str, ...]) -> None:
    async with open_cluster("a", *others) as members, open_member(config("a")) as namesake:
        with pytest.raises(JoinError, match="it has the name 'a', too"):
            await namesake.join([members[0].address])


async def test_join_takes_pairs_and_address_objects() -> None:
    """`join` returns the number of other members that have replied.  It skips its own address."""
    async with open_member(config("a")) as first, open_member(config("b")) as second:
        assert await second.join([(ip_address(first.address[0]), first.address[1]), second.address]) == 1
        assert member_names(second) == ["a", "b"]


def test_settings_take_texts_and_address_objects() -> None:
    host = ip_address("10.0.0.1")
    settings = Config.wan(bind=(host, 1), advertise=(host, 2), cidrs_allowed=["10.0.0.0/8"])
    assert (settings.bind, settings.advertise) == (("10.0.0.1", 1), ("10.0.0.1", 2))
    assert settings.cidrs_allowed == (ip_network("10.0.0.0/8"),)
