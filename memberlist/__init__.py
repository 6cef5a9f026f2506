"""A library that tells a program which hosts of its cluster are alive.

It implements SWIM and Lifeguard, and exchanges messages with hashicorp/memberlist.  SWIM needs seconds to
notice a crash.  With `watch=True`, a few members also ping each member many times a second, and notice a
crash in 0.2 s.  With `ping_hosts=True`, they add ICMP pings, and notice a failed host in 0.1 s.

config = Config.lan(name="a", bind=("10.0.0.1", 7946), watch=True)
async with open_member(config) as member:
    await member.join(["10.0.0.2"])
    async for event in member.events():
        print(event, member.members())
"""

from typing import TYPE_CHECKING, Final

from memberlist.config import Config
from memberlist.delegate import Delegate
from memberlist.driver.event_stream import Events
from memberlist.driver.member import Member
from memberlist.driver.opening import open_member
from memberlist.errors import ConfigError, DecodeError, JoinError, MemberlistError, Timeout, UsageError
from memberlist.events import (
    Conflict,
    Died,
    Event,
    Joined,
    Lagged,
    Left,
    Node,
    Reachable,
    Refuted,
    Silent,
    Suspected,
    Unreachable,
    Updated,
    UserMessage,
)
from memberlist.keyfile import load as load_keys
from memberlist.statistics import Statistics
from memberlist.wire.keyring import Keyring, metallb_key
from memberlist.wire.messages import Address, State

if TYPE_CHECKING:
    from memberlist.driver.blocking import BlockingMember, open_blocking_member

__version__: Final = "0.2.0.dev0"
"""The next release of Crier, to which this library belongs (`crier/version.py`)."""

__all__ = [
    "Address",
    "BlockingMember",
    "Config",
    "ConfigError",
    "Conflict",
    "DecodeError",
    "Delegate",
    "Died",
    "Event",
    "Events",
    "JoinError",
    "Joined",
    "Keyring",
    "Lagged",
    "Left",
    "Member",
    "MemberlistError",
    "Node",
    "Reachable",
    "Refuted",
    "Silent",
    "State",
    "Statistics",
    "Suspected",
    "Timeout",
    "Unreachable",
    "Updated",
    "UsageError",
    "UserMessage",
    "load_keys",
    "metallb_key",
    "open_blocking_member",
    "open_member",
]


def __getattr__(name: str) -> object:
    """Import `blocking` on its first use, because it takes memory that asynchronous programs do not need."""
    if name in ("BlockingMember", "open_blocking_member"):
        from memberlist.driver import blocking

        return getattr(blocking, name)
    raise AttributeError(f"module 'memberlist' has no attribute {name!r}")


def __dir__() -> list[str]:
    """Return the names for users, without the modules that this package imports."""
    return [*__all__, "__version__"]
