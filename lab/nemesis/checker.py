"""Finds the broken promises in a history.  Does no I/O.

1. A connection ends only if a node that it needs was dead, or silent for longer than --connection-wait.
2. A flow whose owner and serving node are healthy loses nothing, and keeps its pod.  The owner of a packet
   is the node to which the client or its router has sent it.
3. At rest, each VIP has one owner that can serve it.

The flows that pods open have the same promises, and the VIP as their source.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final

from lab.nemesis.events import Kind
from lab.nemesis.flows import PASSING_TIME, TAKE, Flow, gather_flows
from lab.nemesis.harm import Breach, Harm
from lab.nemesis.health import RESOLUTION, Health
from lab.nemesis.history import Ended, Frame, History, Rest
from lab.nemesis.limits import find_limit
from lab.nemesis.network import Network

LETTING_GO: Final = 3.0
"""Seconds after --connection-wait within which a UDP flow must have left a node that does not answer."""
LEAVING_TIME: Final = 1.5
"""Seconds within which a pod's first packet must reach the switch.  Its node may repeat an ARP request."""


@dataclass(slots=True)
class Verdict:
    violations: list[Harm] = field(default_factory=list)
    allowed: Counter[str] = field(default_factory=Counter)
    """For the name of each limit, how often it has allowed a harm."""


def check(history: History) -> Verdict:
    health, verdict = Health(history), Verdict()
    for harm in sorted(_Checker(history, health).find_harm(), key=lambda harm: harm.at):
        if name := find_limit(harm, history, health):
            verdict.allowed[name] += 1
        else:
            verdict.violations.append(harm)
    return verdict


def is_settled(rest: Rest, network: Network) -> bool:
    """Behind a router, all nodes that announce a VIP share it."""
    return rest.serves and (bool(rest.owners) if network.bgp else len(rest.owners) == 1)


class _Checker:
    def __init__(self, history: History, health: Health) -> None:
        self._history, self._network, self._health = history, history.network, health

    def find_harm(self) -> Iterator[Harm]:
        history, flows = self._history, gather_flows(self._history)
        for ended in history.ended:
            yield from self._judge_end(flows[ended.port], ended)
        for lost in history.lost:
            # Without a frame, the client or its router knew no owner.  The third promise is about that.
            requests = [each for each in flows[lost.port].list_requests() if each.number == lost.number]
            for request in requests[:1]:
                if not self._has_late_answer(flows[lost.port], request):
                    yield from self._judge_loss(flows[lost.port], request, f"datagram {lost.number}")
        for flow in flows.values():
            if flow.is_udp:
                yield from self._judge_moves(flow)
            else:
                for request in flow.find_repeated():
                    for harm in self._judge_loss(flow, request, f"segment {request.number}"):
                        if "S" in request.flags or not self._is_forfeit(flow, request.at):
                            yield harm
        yield from self._judge_first_packets(flows)
        for rest in history.rests:
            if not is_settled(rest, self._network):
                owners = ", ".join(rest.owners) or "no node"
                detail = f"{rest.vip} is on {owners}, and {'serves' if rest.serves else 'does not serve'}"
                yield Harm(rest.at, Breach.UNSETTLED, detail)
        for death in history.deaths:
            yield Harm(death.at, Breach.DIED, f"{death.program}:\n{death.last_lines}")

    def _judge_first_packets(self, flows: Mapping[int, Flow]) -> Iterator[Harm]:
        """Find the flows of pods that have left with another source, or have not left."""
        sources = {each.port: each.source for each in self._history.strangers}
        for port, flow in flows.items():
            at, node, until = flow.opened.at, flow.opened.node, flow.opened.at + LEAVING_TIME
            is_missing = flow.is_outgoing and until < self._history.end and not flow.list_answers(until)
            if port in sources:
                yield Harm(at, Breach.STRANGER, f"from {sources[port]}", flow, frozenset([node]))
            elif is_missing and self._health.is_healthy(node, at, until):
                yield Harm(at, Breach.LOST, "the pod's first packet", flow, frozenset([node]))

    def _has_late_answer(self, flow: Flow, request: Frame) -> bool:
        """Return True if the switch has seen the answer.  On a busy machine, the client can miss it."""
        answers = flow.list_answers(request.at + PASSING_TIME)
        return any(each.at > request.at for each in answers)

    def _find_needs(self, flow: Flow, at: float) -> set[str]:
        """Return the nodes that serve a flow.  If no pod has answered yet, it may be on any node."""
        pod = flow.opened.node or flow.find_pod(at)
        pods = {pod} if pod else set(self._network.nodes if flow.any_pod else ())
        return flow.find_servers(at) | pods

    def _judge_end(self, flow: Flow, ended: Ended) -> Iterator[Harm]:
        # Late answers and the client's own resets may follow the first reset.
        resets = (each.at for each in flow.frames if "R" in each.flags and not each.to_vip)
        ended = ended._replace(at=min(ended.at, next(resets, ended.at)))
        requests = [each for each in flow.list_requests() if each.at <= ended.at]
        answers = flow.list_answers(ended.at)
        if not answers or (flow.is_outgoing and not flow.served):  # it was never open
            for request in requests[-1:]:
                yield from self._judge_loss(flow, request, f"the SYN ({ended.reason})")
            return
        needs = self._find_needs(flow, ended.at)
        if not self._is_forfeit(flow, ended.at):
            # A router may have had no route, and a node has served the flooded frames.
            last = (requests or [each for each in flow.frames if each.to_vip])[-1]
            yield Harm(ended.at, Breach.ENDED, ended.reason, flow, frozenset(needs), last)

    def _is_forfeit(self, flow: Flow, at: float) -> bool:
        """Return True if a node that a connection needs was dead, or silent for too long."""
        requests = [each for each in flow.list_requests() if each.at <= at]
        # An answer in the switch may not have arrived.  Only the client's next request shows that.
        since = min((each.at for each in requests if each.number == requests[-1].number), default=at)
        since = min([since, *(each.at for each in flow.list_answers(at)[-1:])])
        owners = [each.receiver for each in requests[-1:]]
        for node in self._find_needs(flow, at):
            if self._health.has_act(node, Kind.POWER, flow.opened.at, at):
                return True
            for silence in self._health.list_silences(node, flow.opened.at, at):
                dead_at = silence.begin + self._network.wait - RESOLUTION
                # An owner has taken a packet as its own, or counts the node as dead until it finds it again.
                is_taken = any(dead_at < each.at < silence.end for each in requests)
                is_missed = not self._health.have_met((node, *owners), silence.end, since)
                if dead_at < silence.end and (is_taken or is_missed):
                    return True
        return False

    def _judge_moves(self, flow: Flow) -> Iterator[Harm]:
        for former, served in pairwise(flow.served):
            answered = flow.list_answers(served.at)[-1]
            request = [each for each in flow.list_requests() if each.at <= answered.at][-1]
            owners = {each.receiver for each in flow.list_requests() if served.before < each.at <= request.at}
            needs = flow.find_servers(served.before + PASSING_TIME) | {former.pod} | owners
            if all(self._health.is_healthy(node, served.before, served.at) for node in needs):
                detail = f"from {former.pod} to {served.pod}"
                yield Harm(served.at, Breach.MOVED, detail, flow, frozenset(needs), request)

    def _judge_loss(self, flow: Flow, request: Frame, detail: str) -> Iterator[Harm]:
        until = request.at + PASSING_TIME
        servers = self._find_needs(flow, until)
        hops = flow.list_hops(request)
        if flow.is_outgoing:
            if self._health.has_act(flow.opened.node, Kind.POWER, flow.opened.at, until):
                return  # the pod has lost its socket
        elif flow.is_udp and flow.any_pod and self._may_have_moved(flow, request):
            servers = set(self._network.nodes)  # another node has chosen another pod
        elif flow.is_udp and not flow.any_pod:
            servers = {node for node in servers if not self._must_have_let_go(node, request.at)}
        servers |= {hop.receiver for hop in hops if hop.ttl == TAKE}
        if self._network.balance and not servers:  # the first guess is the node of its share
            servers = {hop.receiver for hop in hops[:1]}
        if self._network.egress and flow.is_udp:  # the only node that sends from a VIP counts as its share
            servers |= {hop.receiver for hop in hops[:1] if (hop.receiver,) in self._network.senders.values()}
        needs = frozenset({request.receiver, *servers})
        if all(
            self._health.is_healthy(node, request.at, until) and request.size <= self._network.mtu_of(node)
            for node in needs
        ):
            yield Harm(request.at, Breach.LOST, detail, flow, needs, request)

    def _may_have_moved(self, flow: Flow, request: Frame) -> bool:
        """Return True if a node that served a UDP flow has been unhealthy since its last answer."""
        since = max((each.at for each in flow.list_answers(request.at)), default=flow.opened.at)
        return not all(
            self._health.is_healthy(node, since, request.at)
            for node in self._find_needs(flow, since + PASSING_TIME)
        )

    def _must_have_let_go(self, node: str, at: float) -> bool:
        """Return True if a node has not answered for so long that a UDP flow no longer needs it.

        If only its pods fail, the other nodes learn that from a drain.
        """
        longest = self._network.wait + LETTING_GO
        drains = self._health.list_acts(node, Kind.DRAIN)
        is_drained = any(span.begin + longest < at < span.end for span in drains)
        is_known = is_drained or not self._health.has_act(node, Kind.PODS, at - longest, at)
        return is_known and self._health.measure_silence(node, at, at) > longest
