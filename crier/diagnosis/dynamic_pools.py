"""Describes where a dynamic pool has got its addresses, for `crier pools` and `crier status`.

Such a pool takes its addresses from the LAN.  For IPv6, it has only suffixes such as `::200`, and follows the
LAN's prefix.  For IPv4, it leases addresses by DHCP; a lease has a `grant` once a server has given it an
address.
"""

from __future__ import annotations

from crier.kube.model.dynamic_pools import DynamicState
from crier.kube.model.pool import PoolObject


def describe_origin(pool: PoolObject, version: int, state: DynamicState) -> str:
    """Return what the pool's addresses of one IP version stand for at present; "" if they are fixed."""
    if version == 6 and pool.has_suffixes:
        prefix = state.prefixes.get(pool.name)
        return f"in the LAN's prefix {prefix}" if prefix else "no node reports a prefix"
    if version == 4 and pool.uses_dhcp:
        servers = {str(each.grant.server) for each in state.leases if each.pool == pool.name and each.grant}
        return f"DHCP from {', '.join(sorted(servers))}" if servers else "DHCP"
    return ""
