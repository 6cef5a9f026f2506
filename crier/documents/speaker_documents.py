"""Defines the JSON documents that Crier's pods serve: `/status`, `/why`, `/routes` and `/host`.

The controller allocates the VIPs.  The speakers, one on each node, announce them, and watch each other as
members of a gossip cluster.  In layer 2, one of a VIP's candidate nodes is its owner, and that node's speaker
responds to ARP and NDP.  The other speakers send ARP requests or neighbor solicitations for the VIP to see
who replies (self-checks).

The command `crier` and the status page read the documents.  Unknown fields are ignored and missing fields
have defaults, so that both work during a rolling update.

The full `/status` of a large cluster is huge, so a client can request one of two short *views*.  `?view=all`
still has every VIP and member, but lists each set of candidates only once.  `?view=own` has only the node's
own VIPs, and what looks wrong from there.

A *network ID* identifies the set of interfaces on which some VIPs are announced, such as one VLAN.  With
`--balance`, several nodes serve a VIP, each a *share* of its connections.  *Connection persistence*
("keeping" in field names) keeps connections open when a VIP moves.  For both, and for egress, nodes pass
packets on to each other, and check that path with *test frames*, which the peer sends back.  *Egress* is the
SNAT of a Service's pods to its VIP.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final, Literal

import msgspec

from bgp_lite.errors import Explanation
from crier.documents.port_clients import FAILING, SERVED, PortClients
from crier.election.ranking import Doubt
from crier.ops.containment import Failure
from crier.ops.silences import RecentSilences

MAX_DOCUMENT: Final = 16 * 1024 * 1024
"""Largest size of a document, in bytes."""
CONNECTION_REFUSED: Final = "Connection refused"
NO_ROUTE: Final = "Network is unreachable"
"""A speaker's text for ECONNREFUSED.  The reader's own system may have another one."""


class BadResponse(ValueError):
    """The response is not the requested document."""


class SpeakerMember(msgspec.Struct, frozen=True):
    """A member of the gossip cluster, as the speaker sees it."""

    name: str
    address: str = ""
    port: int = 0
    state: str = ""
    """State in SWIM, the gossip protocol: alive, suspect, dead or left."""
    reachable: bool = False
    unable: tuple[int, ...] = ()
    """The network IDs for which the member has no working interface."""
    away: bool = msgspec.field(default=False, name="living")
    """True if the speaker does not run, but its node works and keeps its VIPs."""
    metallb_election: bool = False
    """True if all speakers elect owners by a hash, as MetalLB does, because this member needs that."""
    balances: bool = False
    """True if the node takes part in `--balance`."""
    keeps: bool = False
    """True if the node has connection persistence."""
    lacks_kube_proxy: bool = False
    """True if its kube-proxy is not known to work, as during its restart, but that of another node is."""
    unheard: tuple[int, ...] = ()
    """The network IDs in which the member's ARP replies do not reach other nodes."""
    kube_proxy_failed: bool = False
    """True if its kube-proxy has been down for so long that the node hands its VIPs over."""
    cut_off: tuple[int, ...] = ()
    """The network IDs in which ARP passes in neither direction between the member and other nodes."""
    missing: tuple[int, ...] = ()
    """The network IDs for which the member has never had an interface."""
    in_hiccup: bool = False
    """True during the first `--hiccup-time` of the node's silence."""
    down: bool = False
    """True if even the node's kernel has been silent for longer than that."""
    hung: bool = False
    """True if the node replies to pings, but its speaker has vanished without announcing its stop."""
    flapping: bool = False
    """True if the node keeps failing, so that no VIP returns to it until its hold-down ends."""
    doubt: str = ""
    """The code of the reason for which the node comes last for all VIPs, such as `cordoned`; "" if none."""
    doubt_until: float = 0.0
    """The Unix time at which that reason ends; 0 if that is not known."""
    profile: int = 0
    """The checksum that the member has published (`profiles.py`); 0 if it has none."""


class CandidateGroup(msgspec.Struct, frozen=True):
    """The candidate nodes that many VIPs have in common.  A document lists them only once."""

    tiers: tuple[frozenset[str], ...]
    """The nodes in groups of equal preference, the most preferred first."""
    unable: frozenset[str] = frozenset()
    """The nodes that are not known to be able to serve these VIPs."""


class CandidateRule(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Derives a VIP's ordered candidates from a `CandidateGroup`.  Only the view `all` has it."""

    group: int
    """Index in `SpeakerDocument.groups`."""
    hashed: str
    """The Service's first address.  Its hash with each node's name orders the nodes, as in MetalLB."""
    placed_on: str = ""
    """The node that the controller has chosen, which comes first in its tier; "" if there is none."""
    only_on: tuple[str, ...] | None = None
    """The only nodes that can serve the Service, as with externalTrafficPolicy Local; None for all."""
    not_on: tuple[str, ...] = ()
    """The drained nodes."""


class SpeakerVip(msgspec.Struct, frozen=True, gc=False):
    """A VIP, as the speaker sees it."""

    address: str
    services: tuple[str, ...] = ()
    """The Services that have the VIP, as `namespace/name`."""
    candidates: Sequence[str] = ()
    """The nodes that may own the VIP, best first."""
    tiers: tuple[int, ...] = ()
    """Sizes of the groups of equally preferred candidates.  Empty while a hash decides, as in MetalLB."""
    owner: str | None = None
    answering: bool = False
    """True if this speaker responds to ARP or NDP for the VIP."""
    interfaces: tuple[str, ...] | None = None
    """The interfaces on which this speaker responds for the VIP."""
    missing_interfaces: bool = False
    """True if the node owns the VIP, but has none of the interfaces that the L2Advertisements name."""
    wanted_interfaces: tuple[str, ...] = ()
    """The interfaces that the L2Advertisements name."""
    has_interface: bool = True
    """False if none of the node's interfaces for the VIP works."""
    requests_received: int = 0
    responses_sent: int = 0
    gratuitous_sent: int = 0
    claimed_by: str = ""
    """MAC address of another host that announced the VIP."""
    answered_by: tuple[str, ...] = ()
    """The hosts that replied to the last self-check: names of nodes, MAC addresses of other hosts."""
    answered_at: float = 0.0
    """Unix time of the last self-check; 0 if there was none."""
    anomaly: str = ""
    """The fault that the last self-checks show, for example `unanswered`; otherwise ""."""
    is_isolated: bool = False
    """True if the last self-check got no reply, but no node on that LAN replies at all.  That is no fault."""
    stand_in_for: str = ""
    """The owner whose speaker is down, if this speaker responds with the owner's MAC address (proxy ARP)."""
    shares: dict[str, float] = {}
    """With `--balance`, the part of the connections that each node serves."""
    announces: tuple[str, ...] = ()
    """The Services that this node announces with the VIP."""
    why: str = ""
    """Why this speaker has begun to respond for the VIP."""
    cause: str = ""
    """The same as a code, such as `owner_failed`; "" if the speaker has taken the VIP from no other node."""
    reason: str = ""
    """The code of the reason for which the owner has the VIP, such as `placed`; "" if it is not known."""
    reason_until: float = 0.0
    """The Unix time at which that reason ends; 0 if that is not known."""
    doubts: tuple[Doubt, ...] = ()
    """The nodes that come last for this VIP alone, each with the code of the reason."""
    rule: CandidateRule | None = None
    """In the view `all`, instead of `candidates`."""
    unable: frozenset[str] = frozenset()
    """The candidates that are not known to be able to serve.  `crier` sets it; speakers do not send it."""
    shares_without: tuple[str, ...] | None = None
    """In a short view, instead of `shares`: all candidates except these have equal shares."""


class SpeakerBgpSession(msgspec.Struct, frozen=True):
    """A BGP session."""

    peer: str
    """The name of the BGPPeer."""
    address: str = ""
    """The router's address, or the interface of an unnumbered peer."""
    port: int = 179
    vrf: str = ""
    state: str = "Idle"
    """Idle, Connect, Active, OpenSent, OpenConfirm or Established (RFC 4271)."""
    since: float = 0.0
    """Unix time of the last change of state."""
    last_error: str = ""
    """Why the session last failed, or why some routes are not sent to the router; "" if neither applies."""
    error: Explanation | None = None
    """The parts of `last_error`."""
    wanted: int = 0
    """Number of prefixes that the speaker should announce to the peer."""
    sent: int = 0
    """Number of prefixes that the speaker has announced to the peer."""
    withheld: tuple[int, ...] = ()
    """IP versions, 4 or 6, whose routes the peer does not get although the session is up."""
    bfd: str = ""
    """Up, Down, Init or AdminDown (RFC 5880); "" without BFD."""
    bfd_error: str = ""
    """Why BFD is not up; "" if it is, or if the reason is unknown."""
    bfd_parts: Explanation | None = None
    """The parts of `bfd_error`; None with FRR."""
    held: str = ""
    """Why the session still has its old settings although the BGPPeer was changed."""
    counters: dict[str, int] = {}
    """Messages since the start of the process.  The keys are the last parts of MetalLB's metric names, such
    as `updates_total`."""
    bfd_time: float = 0.0
    """Seconds of this node's silence after which the router's BFD fails.  0 without BFD."""
    med: int = 0
    """The MED of the routes; 0 if they have none.  With failover by gossip, speakers lower it when a node
    dies, so that routers prefer the surviving nodes.
    """
    failover_problem: str = ""
    """Why failover by gossip is not in effect, although the BGPPeer turns it on."""
    held_down: bool = False
    """True if the node keeps failing, so that its routes have a worse MED than the others' for a while."""
    waits_until: str = ""
    """What the routes that other nodes announce too wait for, such as `BFD is up`; "" if none waits."""


class DataPlaneStatus(msgspec.Struct, frozen=True):
    """The speaker's first process, which runs ARP, NDP and gossip.  Times are in seconds."""

    pid: int = 0
    uptime: float = 0.0
    loop_late_max: float = 0.0
    """The longest stall of its event loop."""
    loop_late_p99: float = 0.0
    health: int = 0
    """The local health score of SWIM's Lifeguard extension; 0 is healthy."""
    controlplane_starts: int = 0
    """How often it has started the speaker's second process."""
    failure_timeouts: dict[str, float] = {}
    """For each node that this speaker watches, the seconds of silence after which it counts as failed."""
    gossip_problem: str = ""
    """Why gossip does not run; "" if it runs or is disabled."""
    times_for_pauses: dict[str, float] = {}
    """For each watched node whose replies were late recently, the seconds that this adds to its failure
    timeout.
    """
    failover_time: float = 0.0
    """`--failover-time` in seconds; 0 if the speaker has no such flag."""
    failover_time_in_use: float = 0.0
    """The failover time that applies.  A value below the default is used only if all nodes have connection
    persistence.
    """
    hiccup_time: float = 0.0
    """`--hiccup-time` in seconds; 0 if the speaker has no such flag."""
    awaited_nodes: tuple[str, ...] = ()
    """Up to 64 nodes whose VIPs this speaker takes only after `hiccup_time`, as that resets connections."""
    silences: dict[str, RecentSilences] = {}
    """For up to 16 nodes.  The speaker's own node is listed if the speaker has lost most peers at once."""


class ControlPlaneStatus(msgspec.Struct, frozen=True):
    """The speaker's second process, which watches the Kubernetes API and runs BGP."""

    pid: int = 0
    uptime: float = 0.0
    synced: bool = False
    """True once it has read all API objects."""
    applied_versions: dict[str, int] = {}
    """For each kind, such as `services`, the resourceVersion up to which its plan has all changes."""


class BalancingStatus(msgspec.Struct, frozen=True):
    """The state of layer 2 balancing (`--balance`) on a node."""

    enabled: bool = False
    problem: str = ""
    """The reason why the node takes no part; "" if it does."""
    silent: tuple[str, ...] = ()
    """The nodes that do not return its test frames, if that is the problem."""
    code: str = ""
    """The kind of the problem, such as `old_kernel`; "" without one."""


class KeepingStatus(msgspec.Struct, frozen=True):
    """The state of connection persistence (`--keep-connections`): connections stay open when a VIP moves."""

    enabled: bool = False
    problem: str = ""
    """The reason why it does not work on this node; "" if it works."""
    connections: dict[str, int] | None = None
    """With `?connections=now`, if it works: for each VIP, the open connections that the node serves."""
    silent: tuple[str, ...] = ()
    """The nodes that do not return its test frames, if that is the problem."""
    code: str = ""
    """The kind of the problem, such as `old_kernel`; "" without one."""
    limits_pings: bool = False
    """True if a VIP answers only pings from its own subnet, because `--answer-pings` is not set."""


_GATEWAY_PROBLEMS: Final = {
    "no_interface": (
        "the gateway {0.gateway} is on no interface",
        "correct it, give the nodes an address in its subnet, or name the interface in the L2Advertisement",
    ),
    "no_reply": (
        "the gateway {0.gateway} does not reply to ARP or NDP on {0.interface}",
        "check its address and the VLAN; some routers reply only to an address in their subnet",
    ),
    "no_mark": ("no mark is left for the gateway {0.gateway}", "give --return-path-mask another bit"),
    "mark_conflict": (
        "no mark is left for the gateway {0.gateway}, because {0.error}",
        "set --return-path-mask to other bits; 0x1f suits KubeSpan",
    ),
    "refused": (
        "the rules for the gateway {0.gateway} cannot be written: {0.error}",
        "see docs/guides/symmetric-routing.md#marks-tables-and-priorities",
    ),
}
"""The problem and its fix for each faulty state of a `GatewayStatus`, which `{0}` stands for.  A mark is the
fwmark that routes a pool's replies to one gateway.
"""


class GatewayStatus(msgspec.Struct, frozen=True):
    """Says whether a node sends a pool's replies to a router in its annotation `crier.dev/gateways`."""

    pool: str = ""
    gateway: str = ""
    interface: str = ""
    state: str = ""
    """`active`, `waiting` (not usable, but too new to be a fault), or a key of `_GATEWAY_PROBLEMS`."""
    error: str = ""
    """The reason for `mark_conflict` and `refused`."""

    @property
    def problem(self) -> str:
        return _GATEWAY_PROBLEMS.get(self.state, ("", ""))[0].format(self)

    @property
    def fix(self) -> str:
        return _GATEWAY_PROBLEMS.get(self.state, ("", ""))[1]


EGRESS_DOUBTS: Final = frozenset({"doubtful_network", "doubtful_route"})
"""The kinds of `EgressProblem` that are only inferred from the routes.  Egress may work nevertheless."""


class EgressProblem(msgspec.Struct, frozen=True):
    """A reason why pods of a node cannot send from the address of their Service."""

    kind: str = ""
    """The kinds, each with the meaning of `subjects`:

    - `pool`: `--egress-pools` does not name the address's pool; this pool.
    - `host_network`: pods have the node's network; these pods.
    - `two_services`: pods send from the address of an older Service; that Service.
    - `no_ports`: this node has got no source ports; the address.
    - `no_rules`: the kernel refuses the nftables table; nothing.
    - `bypassed`: the packets of pods do not pass netfilter; these pods.
    - `no_path`: no test frame returns from nodes that get the replies; these nodes.
    - `not_passed_on`: nodes that get the replies lack `--egress` or the BPF program; these nodes.
    - `replies_dropped`: replies reach the node's interface, but not conntrack; the servers.
    - `replies_not_forwarded`: replies reach conntrack, but not the pod; the servers' networks.
    - `no_replies`: TCP flows stay unreplied; the servers' networks, or nothing if it concerns all.
    - `doubtful_network`: replies from a network may not find the address; these networks.
    - `doubtful_route`: the default route is not on the address's LAN; its interface.
    - `ports_exhausted`: new flows have found no free source port; the address.
    """
    subjects: tuple[str, ...] = ()
    text: str = ""
    """The problem, and what the pods' packets do."""
    annotation: str = ""
    """`NAME=VALUE` with which the affected flows keep their normal source; "" if that is no remedy."""


class EgressAddress(msgspec.Struct, frozen=True):
    """One VIP to which a node SNATs its pods, and what conntrack shows about these flows."""

    address: str
    ports: int = 0
    """The number of source ports that this node has for new flows."""
    used_ports: int = 0
    """The number of ports that flows have."""
    keeps_source_ports: bool = False
    """True if no other node sends from the address, so that a pod's source port stays if it is free."""
    reply_age: int | None = None
    """Seconds since the last evidence of a reply; None if there is no recent one."""
    replying: tuple[str, ...] = ()
    """Some networks from which replies have arrived lately."""
    unreplied: tuple[str, ...] = ()
    """Some servers whose last flow has got no reply."""
    connections: int = 0
    """The number of established TCP connections."""


class EgressService(msgspec.Struct, frozen=True):
    """A Service with `crier.dev/egress` that selects pods of this node."""

    service: str
    pods: tuple[str, ...] = ()
    """The names of the pods that send from its addresses now."""
    waiting: tuple[str, ...] = ()
    """The names of those that will: they have no IP address yet, or this node has no ports."""
    addresses: tuple[EgressAddress, ...] = ()
    problems: tuple[EgressProblem, ...] = ()


class EgressStatus(msgspec.Struct, frozen=True):
    """Says which pods of a node send from the address of their Service (`--egress`)."""

    enabled: bool = False
    services: tuple[EgressService, ...] = ()


class KubeProxyStatus(msgspec.Struct, frozen=True):
    """The result of a speaker's last request to the health port of its node's kube-proxy."""

    state: Literal["", "works", "unhealthy", "silent", "absent"] = ""
    """`unhealthy`: it says that it does not work.  `silent`: it accepts a connection, but does not respond.
    `absent`: nothing listens on its port.  "": there was no request yet.
    """
    at: float = 0.0
    """Unix time of the request."""
    has_worked: bool = False
    """True if it has worked since the speaker started."""


class HinderedServices(msgspec.Struct, frozen=True):
    """Services that get no address, or that no node may announce in layer 2, all for the same reason."""

    why: str
    remedy: str = ""
    about: str = ""
    """The object to which the remedy applies."""
    services: tuple[str, ...] = ()
    command: str = ""
    """The command with which the remedy ends."""
    fix: str = ""
    """The kind of remedy, such as `ADVERTISE`, if `crier` must build the command for each Service."""
    labeled_node: str = ""
    """If the remedy is to remove the label that excludes a node from load balancers: that node."""


class Mistake(msgspec.Struct, frozen=True):
    """A reason why a speaker does not use the newest configuration."""

    text: str
    kind: str = ""
    name: str = ""
    """Kind and name of the object; "" if no single object is wrong."""


class LanAnswer(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The result of a self-check that got exactly one reply: a short form of `SpeakerVip`."""

    address: str
    owner: str | None
    answered_by: str
    answered_at: float


class CannotServe(msgspec.Struct, frozen=True):
    """A reason why a speaker's own node gets VIPs only if no other node can serve them."""

    reason: str
    """`interface_down`, `interface_missing`, `no_kube_proxy`, `unheard` (its ARP or NDP replies reach no
    other node) or `cut_off` (it gets none from them either).
    """
    text: str
    address: str = ""
    """One of the VIPs that it concerns; "" if it concerns all."""
    interfaces: tuple[str, ...] = ()
    """The interfaces that the L2Advertisements name, or else those in the subnet of the VIP."""


class FailedTest(msgspec.Struct, frozen=True):
    """A node, and up to 64 VIPs whose test SYNs fail through it although they work through another node."""

    node: str
    addresses: tuple[str, ...] = ()


class AvoidedPods(msgspec.Struct, frozen=True):
    """The pods to which a node sends no new connections, although they are ready."""

    nodes: tuple[str, ...] = ()
    """Their nodes, which are silent, hang or reboot."""
    services: tuple[str, ...] = ()
    """Their Services, as `namespace/name`."""


class DetourSettings(msgspec.Struct, frozen=True):
    """A speaker's flags for the *detour*: the rules that send flows past the pods of a dead node."""

    has_gossip: bool = True
    for_vips: bool = True
    """`--avoid-dead-nodes`."""
    in_cluster: bool = True
    """`--avoid-dead-nodes-in-cluster`, which adds ClusterIPs and the connections of proxies."""
    connection_wait: int = 0
    """`--connection-wait` in seconds."""
    early_resets: bool = True
    """`--early-resets-in-cluster`.  Speakers that do not report it act as if it were on."""
    pod_failover: bool = False


class SpeakerDocument(msgspec.Struct, frozen=True):
    """`/status` of a speaker."""

    node: str
    version: str = ""
    joined: bool = False
    """True if the speaker may respond for VIPs: it has reached a peer by gossip, or has waited long enough.
    """
    members: tuple[SpeakerMember, ...] = ()
    vips: tuple[SpeakerVip, ...] = ()
    dataplane: DataPlaneStatus = DataPlaneStatus()
    controlplane: ControlPlaneStatus = ControlPlaneStatus()
    bgp: tuple[SpeakerBgpSession, ...] = ()
    balancing: BalancingStatus = BalancingStatus()
    kube_proxy: KubeProxyStatus = KubeProxyStatus()
    time: float = 0.0
    """Unix time of the document by the clock of its node, which can differ from that of the reader."""
    unannounced: tuple[HinderedServices, ...] = ()
    """The Services that no node may announce in layer 2."""
    unrouted: tuple[HinderedServices, ...] = ()
    """The `unannounced` Services that this node announces to no BGP peer.  The view `own` has only those
    with externalTrafficPolicy Local whose pods are on this node.
    """
    mistakes: tuple[Mistake, ...] = ()
    """The first few mistakes in the configuration."""
    keeping: KeepingStatus = KeepingStatus()
    egress: EgressStatus = EgressStatus()
    gateways: tuple[GatewayStatus, ...] = ()
    """For each router in a pool's `crier.dev/gateways`: whether this node sends replies to it."""
    cannot_serve: tuple[CannotServe, ...] = ()
    """Why this node cannot serve some addresses, once for each network."""
    view: str = ""
    """`all` or `own` for a short form; "" for the full document."""
    answers: tuple[LanAnswer, ...] = ()
    """In the view `own`: the newest results of self-checks for the VIPs of other nodes."""
    groups: tuple[CandidateGroup, ...] = ()
    """Only in the view `all`."""
    reaches_others: bool = False
    """In the view `own`: True if the speaker reaches all speakers that `members` leaves out."""
    lacks_members: bool = False
    """In the view `own`: True if the speaker misses too many members for `members` to list them all."""
    planned_moves: bool = msgspec.field(default=True, name="optional_moves")
    """The flag `--optional-moves`, which turns planned moves on."""
    failures: tuple[Failure, ...] = ()
    """The parts of the speaker that a bug has stopped."""
    failed_tests: tuple[FailedTest, ...] = ()
    """The other nodes that this speaker has seen fail, until they work again."""
    avoided_pods: AvoidedPods = AvoidedPods()
    detour: DetourSettings = DetourSettings()
    clients: tuple[PortClients, ...] = ()
    """The ports that have had clients on this node in the last minute.  Empty without the BPF program."""
    profile: int = 0
    """The speaker's profile at this moment (`profiles.py`).  Gossip has it some seconds later."""
    member_macs: dict[str, tuple[str, ...]] = {}
    """In the view `all`: the MAC addresses that each member has published."""

    @property
    def may_not_forward(self) -> bool:
        """True if some clients get nothing back from this node, and none gets a reply or a refusal."""
        is_silent = not any(each.state == SERVED or each.replies or each.refusals for each in self.clients)
        return is_silent and any(each.state == FAILING for each in self.clients)

    def find_unreached(self, nodes: Iterable[str]) -> set[str]:
        """Return those of `nodes` that the speaker does not reach by gossip, as far as the document shows."""
        # A short or empty list says nothing against the nodes that it omits.  In a full list, an omitted node
        # is not reached.
        if self.reaches_others or self.lacks_members or not self.members:
            return {each.name for each in self.members if not each.reachable}.intersection(nodes)
        return {*nodes} - {each.name for each in self.members if each.reachable} - {self.node}


class BgpPlacement(msgspec.Struct, frozen=True):
    """The BGP peers to which a node announces a Service."""

    peers: tuple[str, ...] = ()
    objection: str | None = None
    """The reason if there are no peers."""


class SpeakerRoute(msgspec.Struct, frozen=True):
    """A prefix that the node announces in established BGP sessions."""

    prefix: str
    peers: tuple[str, ...] = ()
    graceful_shutdown: tuple[str, ...] = ()
    """Peers that received the community GRACEFUL_SHUTDOWN (RFC 8326)."""


class RoutesDocument(msgspec.Struct, frozen=True):
    """`/routes` of a speaker."""

    node: str
    visible: bool = False
    """False if FRR runs the sessions: the speaker does not know their routes."""
    routes: tuple[SpeakerRoute, ...] = ()


class ServicePlacement(msgspec.Struct, frozen=True):
    """The nodes that may announce a Service, in `/why`."""

    addresses: tuple[str, ...] = ()
    candidates: tuple[str, ...] = ()
    """Names of the nodes that may own the Service's addresses, best first."""
    objection: str | None = None
    """The reason if there are no candidates."""
    nodes: dict[str, str] = {}
    """The nodes that are not candidates, each with the reason."""
    bgp: BgpPlacement = BgpPlacement()
    shares: dict[str, float] = {}
    """The part of the connections that each node serves.  Empty without `--balance`: then the node with the
    address gets all of them."""
    digest: int = 0
    """In the view `own`, instead of `candidates` and `nodes`: a checksum of the candidates."""


def checksum_candidates(candidates: Iterable[str]) -> int:
    """Return a checksum of the candidates and their order."""
    return zlib.crc32(" ".join(candidates).encode())


class Connection(msgspec.Struct, frozen=True):
    """A connection that a speaker has just tried, to an address of a Service or to a pod behind it."""

    address: str
    port: int
    node: str = ""
    """The node of the pod; "" for an address of the Service."""
    error: str = ""
    """Why it failed; "" if the port accepted it."""
    protocol: str = "TCP"
    """`TCP` or `UDP`.  Over UDP, only an error shows that something is wrong: a server need not reply."""
    service_port: int = 0
    """For a pod, the Service's port that leads to it."""

    @property
    def is_to_pod(self) -> bool:
        return bool(self.node)  # the address is no sign: with hostNetwork, a pod's can be the VIP


class WhyDocument(msgspec.Struct, frozen=True):
    """`/why` of a speaker."""

    node: str
    configuration: str = ""
    """State of the newest pools and advertisements: `in use`, `not seen yet`, or their error."""
    services: dict[str, ServicePlacement] = {}
    time: float = 0.0
    """Unix time of the document, by the clock of its node."""
    vips: tuple[SpeakerVip, ...] = ()
    """With `?service=NAMESPACE/NAME`: the addresses of this Service, after new self-checks."""
    connections: tuple[Connection, ...] = ()
    """With `?service=NAMESPACE/NAME`, if the node gets its packets: connections to its ports and its pods."""


class SpeakerInterface(msgspec.Struct, frozen=True):
    name: str
    up: bool = False
    mac: str = ""
    mtu: int = 0


class PortCheck(msgspec.Struct, frozen=True):
    """A speaker's test of another speaker's gossip port.  `name` is the tested node."""

    name: str
    address: str = ""
    port: int = 0
    tcp: str = ""
    """The error if the port did not accept a connection; otherwise ""."""
    udp: str = ""
    """The error if the port did not reply to a ping; otherwise ""."""
    other_key: bool = False
    """True if the tested speaker replies, but has another gossip key."""
    node_answers: bool = True
    """True if the tested node replies on this port or on another one."""
    is_heard: bool = False
    """True if SYNs of the tested speaker arrive at this node, but this node's SYN-ACKs do not get back."""
    is_neighbour: bool = False
    """True if the kernel knows the MAC address of the tested node.

    Only set if the test over TCP has failed.
    """
    lost_size: int = 0
    """Size in bytes of packets that get lost on the way although small ones arrive; 0 if all arrive."""
    pings: int = 0
    """Number of pings over UDP that measured the loss."""
    lost_pings: int = 0
    mac: str = ""
    """The MAC address that this node's kernel has for `address`; "" behind a router."""

    @property
    def is_faulty(self) -> bool:
        return bool(self.tcp or self.udp or self.other_key or self.lost_size)

    @property
    def tcp_works(self) -> bool:
        return not self.tcp

    @property
    def is_refused(self) -> bool:
        return self.tcp == CONNECTION_REFUSED


class KernelRoute(msgspec.Struct, frozen=True):
    """A route of the node's main routing table."""

    network: str
    interface: str = ""
    gateway: str = ""
    """The next hop; empty if the node is attached to the network."""
    gateway_mac: str = ""


class NetfilterUse(StrEnum):
    """Whether netfilter translates a node's Service traffic, or an eBPF plugin does that before it."""

    UNKNOWN = ""
    FIRST = "first"
    """No tc program of other software gets the LAN's packets before netfilter."""
    SEEN = "seen"
    """There is such a program, but conntrack has a translated flow."""
    NOT_SEEN = "not_seen"
    """There is such a program, and no such flow: the program translates, or the node is idle."""


class HostDocument(msgspec.Struct, frozen=True):
    """`/host` of a speaker."""

    node: str
    interfaces: tuple[SpeakerInterface, ...] = ()
    sysctls: dict[str, dict[str, int]] = {}
    """The values of net.ipv4.conf.INTERFACE.NAME, by interface and name."""
    exclude_l2: tuple[str, ...] = ()
    """The regular expressions (Go's syntax) in `excludel2.yaml`: interfaces on which nothing is announced."""
    exclude_l2_problem: str = ""
    """Why `excludel2.yaml` is invalid.  The speaker reads it when it starts."""
    kube_proxy: str = ""
    """The mode that the node's kube-proxy reports, such as `ipvs`; "" if none responds."""
    gossip: tuple[PortCheck, ...] = ()
    """The speaker's tests of other speakers' gossip ports."""
    routes: tuple[KernelRoute, ...] = ()
    """Empty if the node has too many routes to report."""
    realtime_refused: bool = False
    """True if the speaker wants real-time scheduling (SCHED_FIFO), but the kernel has refused it."""
    kernel: dict[str, int] = {}
    """Settings for the whole node, by their names for sysctl."""
    rp_filter_drops: int = 0
    """Number of packets that reverse path filtering has dropped."""
    time: float = 0.0
    has_gateway: dict[str, bool] = {}
    """For `IPv4` and `IPv6`, if known: whether a default route works, besides those of pools' gateways."""
    bridges: tuple[str, ...] = ()
    """The interfaces that are Linux bridges."""
    has_proxy_config: bool = False
    """True if the speaker can read kube-proxy's configuration."""
    netfilter_use: str = NetfilterUse.UNKNOWN
    """A value of `NetfilterUse`, or one of a newer speaker."""
    lacks_net_admin: bool = False
    """True if the speaker may not write nftables rules."""

    def sysctl(self, interface: str, name: str) -> int:
        """Return the value of net.ipv4.conf.INTERFACE.NAME; 0 if it is unknown."""
        return self.sysctls.get(interface, {}).get(name, 0)


class ControllerDocument(msgspec.Struct, frozen=True):
    """`/status` of a controller."""

    version: str = ""
    synced: bool = False
    leading: bool = False
    leader: str = ""
    refusals: tuple[HinderedServices, ...] = ()
    """The Services that get no address."""
    down_nodes: dict[str, str] = {}
    """The nodes that most speakers report as down, each with the controller's reaction."""
    pod_failover: str = ""
    """Why `--pod-failover`, which takes a dead node's pods out of the Services, does not work.  Empty if it
    works, is inactive or is off.
    """
    pod_failover_inactive: str = ""
    """The reason why the cluster is too small or too old for `--pod-failover`."""
    waiting_for: tuple[str, ...] = ()
    """The pods of controllers outside its leader election, such as MetalLB's.  It pauses while they run."""
    failures: tuple[Failure, ...] = ()
    """The parts of the controller that a bug has stopped."""
    applied_versions: dict[str, int] = {}
    """For each kind, such as `services`, the resourceVersion up to which it has reconciled all changes."""


def decode[T](data: bytes, document_type: type[T]) -> T:
    """Decode a JSON document.  Raises BadResponse."""
    if len(data) > MAX_DOCUMENT:
        raise BadResponse(f"the document has {len(data)} bytes; the limit is {MAX_DOCUMENT}")
    try:
        return msgspec.json.decode(data, type=document_type)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as problem:
        raise BadResponse(f"the answer is not the requested document: {problem}") from None
