"""Encodes and decodes a speaker's report on its node's listening ports, gateways and kube-proxy.

A pool may offer a node's own address to Services (a *node entry*).  Whether that is safe depends on facts
that the API lacks, such as the ports on which the node's programs listen.  So the speaker writes them into an
annotation of its Lease: `gossip=7946,ipvs,gateways=192.0.2.1,tcp=22
6443,udp=53`.  `crier/policy/node_entries.py` decides with them.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from crier.kube.model.addresses import Address, parse_valid_addresses
from crier.kube.model.gossip_port import DEFAULT_GOSSIP_PORT
from crier.kube.model.service import ServicePort

MAX_GATEWAYS: Final = 8
MAX_LISTENING_PORTS: Final = 500
"""Limit for the ports in a speaker's annotation."""
MAX_REPORT_LENGTH: Final = 4000
"""Number of characters of a speaker's annotation that are read."""

PROTOCOLS: Final = ("TCP", "UDP")
_PORT: Final = re.compile(r"[0-9]{1,5}")
_FREE_AT: Final = "free@"
_FREE_PORT: Final = re.compile(r"\b([0-9]{1,5})/(TCP|UDP)")
"""The protocol is last, so a report that is cut at its length limit frees no wrong port."""
_VERSION: Final = re.compile(r"[0-9.]{1,16}")


class SpeakerReport(NamedTuple):
    """What a speaker reports about its node.  `str()` returns the annotation, such as `gossip=7946,ipvs`."""

    gossip_port: int = DEFAULT_GOSSIP_PORT
    """The TCP and UDP port on which the speakers talk to each other."""
    has_ipvs: bool = False
    """True if the node's kube-proxy runs in IPVS mode."""
    default_gateways: tuple[Address, ...] = ()
    """The node's default gateways.  Other routes do not count: many network plugins route the pods of each
    node through that node's address."""
    listening_ports: frozenset[ServicePort] | None = None
    """The ports on which the node's programs listen; None if they are unknown."""
    omits_ports: bool = False
    """True if ports may be missing: no pool offers this node's address, they are too many, or outdated."""
    dropping_cilium: str = ""
    """The version of the node's Cilium, if it drops packets to the ports of a Service's address that the
    Service lacks.  On the node's own address, that would include SSH.  Else ""."""
    free_ports: frozenset[tuple[Address, ServicePort]] = frozenset()
    """Each of the `listening_ports` with each address of the node at which nothing listens on it."""

    def list_ports_at(self, address: Address) -> set[ServicePort]:
        """Return the ports on which programs listen at one address of the node."""
        return {port for port in self.listening_ports or () if (address, port) not in self.free_ports}

    def __str__(self) -> str:
        words = [f"gossip={self.gossip_port}"]
        if self.has_ipvs:
            words.append("ipvs")
        if self.default_gateways:
            words.append(f"gateways={' '.join(map(str, self.default_gateways[:MAX_GATEWAYS]))}")
        if self.dropping_cilium:
            words.append(f"dropping-cilium={self.dropping_cilium}")
        if self.omits_ports:
            words.append("omits-ports")
        if self.listening_ports is not None:
            for protocol in PROTOCOLS:
                numbers = sorted(each.port for each in self.listening_ports if each.protocol == protocol)
                words.append(f"{protocol.lower()}={' '.join(map(str, numbers))}")
        for address in sorted({address for address, _ in self.free_ports}, key=str):
            free = sorted(port for at, port in self.free_ports if at == address)
            words.append(f"{_FREE_AT}{address}={' '.join(f'{each.port}/{each.protocol}' for each in free)}")
        return ",".join(words)[:MAX_REPORT_LENGTH]

    @classmethod
    def parse(cls, text: str) -> SpeakerReport | None:
        """Return the report in an annotation; None if the annotation is empty or invalid."""
        words = (word.partition("=") for word in text[:MAX_REPORT_LENGTH].split(","))
        values = {key: value for key, _, value in words}  # a bare key has the value ""
        port = values.get("gossip", "")
        if not _PORT.fullmatch(port):
            return None
        listening = frozenset(
            ServicePort(protocol, int(number))
            for protocol in PROTOCOLS
            for number in filter(_PORT.fullmatch, values.get(protocol.lower(), "").split())
        )
        free = frozenset(
            (address, ServicePort(protocol, int(number)))
            for key, value in values.items()
            if key.startswith(_FREE_AT)
            for address in parse_valid_addresses([key.removeprefix(_FREE_AT)])
            for number, protocol in _FREE_PORT.findall(value)
        )
        cilium = values.get("dropping-cilium", "")
        return cls(
            gossip_port=int(port),
            has_ipvs="ipvs" in values,
            default_gateways=tuple(parse_valid_addresses(values.get("gateways", "").split()[:MAX_GATEWAYS])),
            listening_ports=listening if "tcp" in values else None,
            omits_ports="omits-ports" in values,
            dropping_cilium=cilium if _VERSION.fullmatch(cilium) else "",
            free_ports=free,
        )
