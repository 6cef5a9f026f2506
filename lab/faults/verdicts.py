"""Compares what `crier why` says with what clients and pods really get.  Does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from lab.faults.tools import WORKS
from lab.rest import Object

FAILS: Final = ("It does not work", "It works only in part")
EGRESS_FAILS: Final = "Its egress fails"


class Outcome(NamedTuple):
    """The result of a pod's new connection."""

    node: str
    server: str
    expected: str
    seen: str
    """The source that the server has seen; "" if it has not replied."""

    def __str__(self) -> str:
        result = f"source {self.seen}" if self.seen else "no reply"
        return f"{self.node} -> {self.server}: {result}"


def check_inbound(why: Object, *, local_works: bool, routed_works: bool) -> Iterator[str]:
    """Check a `why` that has run on the client of the LAN.  The other client is behind the router."""
    conclusion = why["conclusion"]
    if conclusion.startswith(WORKS):
        if not local_works:
            yield f"the client gets no answer, but: {conclusion}"
        is_limited = "clients behind a router" in why["untested"] or "maybe not for all" in conclusion
        if not routed_works and not is_limited:
            yield f"a client behind the router gets no answer, but: {conclusion}"
    elif conclusion.startswith(FAILS) and local_works:
        yield f"the client is served, but: {conclusion}"


def check_outbound(why: Object, outcomes: Collection[Outcome]) -> Iterator[str]:
    """`outcomes`: of the connections that the pods have been repeating for a while."""
    conclusion, broken = why["conclusion"], [each for each in outcomes if each.seen != each.expected]
    states = {each["state"] for each in why["steps"] if each["step"] == "egress"}
    if not outcomes:
        if "ok" in states:
            yield "no pod has sent, but egress is ok"
    elif broken and EGRESS_FAILS not in conclusion:
        yield f"{broken[0]}, but: {conclusion}"
    elif not broken and ("fail" in states or "ok" not in states):
        yield f"all connections of the pods work, but egress is {', '.join(sorted(states))}: {conclusion}"
    for each in broken:  # one fault must not hide another
        replying = map(ip_network, _list_evidence(why, each.node, "replying"))
        if any(ip_address(each.server) in network for network in replying):
            yield f"{each}, but its network is said to reply"
        elif each.server not in _list_evidence(why, each.node, "unreplied"):
            yield f"{each}, but nothing names this server"


def check_idle(why: Object) -> Iterator[str]:
    if any(each["state"] == "fail" for each in why["steps"]):
        yield f"the Service only waits for its next Job, but: {why['conclusion']}"


def _list_evidence(why: Object, node: str, field: str) -> list[str]:
    addresses = (address for each in why["egress"] if each["node"] == node for address in each["addresses"])
    return [value for each in addresses for value in each[field]]
