"""Keeps each connection on the node that serves it, and spreads new ones (`--balance`), in the kernel.

- `nftables` encodes messages for the kernel's packet filter, and sends them.
- `sets` names what the kernel remembers, and `ruleset` says what happens to a packet.
- `table` writes both into the kernel.
- `shares` decides which node gets which new connections.
"""
