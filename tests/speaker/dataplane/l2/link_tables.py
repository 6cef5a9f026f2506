"""Builds interfaces and their addresses, as the kernel would report them."""

from __future__ import annotations

from crier.net.rtnetlink import LinkSeen
from speaker.dataplane.l2.links import Excluded, LinkTable

UP, BROADCAST, LOOPBACK, NOARP, LOWER_UP = 0x1, 0x2, 0x8, 0x80, 0x10000
MAC = bytes.fromhex("020000000001")
TENTATIVE, FAILED, PERMANENT = 0x40, 0x08, 0x80
METALLB_EXCLUDED = [
    *("^docker.*", "^cbr.*", "^dummy.*", "^virbr.*", "^lxcbr.*", "^veth.*", "^lo$", "^cali.*", "^tunl.*"),
    *("^flannel.*", "^kube-ipvs.*", "^cni.*", "^nodelocaldns.*", "^lxc.*"),
]


def link_seen(index: int = 2, name: str = "eth0", **other: object) -> LinkSeen:
    fields: dict[str, object] = {
        "index": index,
        "name": name,
        "hardware": 1,
        "flags": UP | BROADCAST | LOWER_UP,
        "mac": MAC,
        "master": 0,
        **other,
    }
    return LinkSeen(**fields)  # type: ignore[arg-type]


def link_table(*links: LinkSeen) -> LinkTable:
    table = LinkTable(Excluded([]))
    for link in links:
        table.handle(link)
    return table
