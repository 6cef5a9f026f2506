"""Imitates IP source guard from the start of a LAN, so that connection persistence never finds a path."""

from __future__ import annotations

from lab.host import netns
from lab.lan import Lan
from lab.services import POOL


class GuardedLan(Lan):
    """A LAN on which each node may send IPv4 only from its own address and from the pool."""

    def up(self) -> None:
        super().up()
        rules = "".join(
            f'iifname "{name}" ip saddr != {{ {host.ipv4}, {POOL[0]} }} drop; '
            for name, host in self.nodes.items()
        )
        hook = "type filter hook forward priority 0"
        netns.nft(self.switch, f"table bridge guard {{ chain sources {{ {hook}; {rules} }}; }}")
