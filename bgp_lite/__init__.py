"""BGP-4 and BFD for programs that only announce routes.

    config = PeerConfig(peer="10.0.0.1", local_as=64500, peer_as=64501, router_id="10.0.0.2")
    async with open_session(config) as driver:
        driver.announce("192.0.2.10/32")
        await driver.wait_sent()

Each module is imported on its first use.  So a program that only needs `bgp_lite.bfd` takes less memory.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from bgp_lite.config import PeerConfig as PeerConfig
    from bgp_lite.driver.blocking import open_blocking_session as open_blocking_session
    from bgp_lite.driver.listener import Listener as Listener
    from bgp_lite.driver.opening import open_session as open_session
    from bgp_lite.driver.peer import Driver as Driver
    from bgp_lite.errors import BgpError as BgpError
    from bgp_lite.errors import Cease as Cease
    from bgp_lite.errors import Timeout as Timeout
    from bgp_lite.errors import UsageError as UsageError
    from bgp_lite.fsm import State as State
    from bgp_lite.prefix import Family as Family
    from bgp_lite.prefix import Prefix as Prefix
    from bgp_lite.prefix import parse_prefix as parse_prefix
    from bgp_lite.session import Changed as Changed
    from bgp_lite.session import Session as Session
    from bgp_lite.wire.attributes import Path as Path
    from bgp_lite.wire.attributes import parse_community as parse_community

__version__: Final = "0.2.0.dev0"
"""The next release of Crier, to which this library belongs (`crier/version.py`)."""

_MODULES: Final = {
    "wire.attributes": ("Path", "parse_community"),
    "driver.blocking": ("open_blocking_session",),
    "config": ("PeerConfig",),
    "driver.peer": ("Driver",),
    "errors": ("BgpError", "Cease", "Timeout", "UsageError"),
    "fsm": ("State",),
    "driver.listener": ("Listener",),
    "driver.opening": ("open_session",),
    "prefix": ("Family", "Prefix", "parse_prefix"),
    "session": ("Changed", "Session"),
}

__all__ = [name for names in _MODULES.values() for name in names]


def __getattr__(name: str) -> object:
    """Import an exported name from its module."""
    for module, names in _MODULES.items():
        if name in names:
            return getattr(import_module(f"bgp_lite.{module}"), name)
    raise AttributeError(f"module 'bgp_lite' has no attribute {name!r}")


def __dir__() -> list[str]:
    """Return the names of this module, also those that are not imported yet."""
    return sorted({*globals(), *__all__})
