"""Declares all annotations that Crier understands, its own and MetalLB's, and recognizes wrong ones.

Users can write 256 KiB of annotations to each Service, and each of Crier's pods has a copy of all Services.
So `keep_declared` keeps only the declared annotations when an object is decoded.  `read_value` parses one of
them.  Users get a warning for what `find_invalid_values` and `is_ineffective` find.

Crier's controller allocates the Services' addresses.  MetalLB's three annotations exist under two prefixes,
`PREFIX` and `OLD_PREFIX`.  A sharing key is the value of `allow-shared-ip`: Services with the same key may
share an address.
"""

from __future__ import annotations

import hashlib
import heapq
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple, TypeAlias, cast, get_args

from crier.kube.model import annotation_values as values
from crier.kube.model import gateways
from crier.kube.model.errors import CONFIGURATION_ERROR, LIKELY_MISTAKE

PREFIX: Final = "metallb.io/"
OLD_PREFIX: Final = "metallb.universe.tf/"

ADDRESS_POOL: Final = "address-pool"
LOAD_BALANCER_IPS: Final = "loadBalancerIPs"
ALLOW_SHARED_IP: Final = "allow-shared-ip"
_METALLB_NAMES: Final = (ADDRESS_POOL, LOAD_BALANCER_IPS, ALLOW_SHARED_IP)

INVALID_GATEWAYS: Final = "InvalidGateways"
Kind: TypeAlias = Literal[
    "Service", "Namespace", "Node",
    "IPAddressPool", "L2Advertisement", "BGPAdvertisement", "BGPPeer", "BFDProfile", "Community",
]  # fmt: skip
"""The kinds of objects with which users configure Crier."""


class Name[T](str):
    """For mypy, the name of a declared annotation whose value is a `T`.  It refuses to look up any other."""

    __slots__ = ()


Annotations: TypeAlias = Mapping[Name[Any], str]


class Declaration(NamedTuple):
    """One row of the table of annotations."""

    parse: Callable[[str], Any]
    """Raises ValueError for an invalid value.  With `str`, the code that reads the value must check it."""
    kind: Kind = "Service"
    """The kind of object on which it has an effect."""
    set_by_users: bool = True
    """True if users set it.  Then Crier warns if it is misspelled, a label, or on another kind of object."""
    if_invalid: str = LIKELY_MISTAKE
    """The reason of the Event about an invalid value.  `CONFIGURATION_ERROR` refuses a custom resource."""


ON_ANY_KIND: Final[dict[str, Declaration]] = {}
"""The whole table, by the annotation's name."""
BY_KIND: Final[Mapping[Kind, dict[Name[Any], Declaration]]] = {kind: {} for kind in get_args(Kind)}
DECLARED: Final = BY_KIND["Service"]


def _declare[T](name: str, parse: Callable[[str], T], **options: Any) -> Name[T]:
    declared, typed_name = Declaration(parse, **options), cast("Name[T]", name)
    ON_ANY_KIND[name] = BY_KIND[declared.kind][typed_name] = declared
    return typed_name


# The table: each annotation of a Service, and each that users set on another kind, is declared here, once.

for _name in _METALLB_NAMES:
    _declare(PREFIX + _name, str)
    _declare(OLD_PREFIX + _name, str)
ALLOCATED_FROM: Final = _declare("metallb.io/ip-allocated-from-pool", str, set_by_users=False)
"""The controller writes the name of the addresses' pool into this annotation."""
OLD_ALLOCATED_FROM: Final = _declare("metallb.universe.tf/ip-allocated-from-pool", str, set_by_users=False)
FROM_EXTERNAL_IPS: Final = _declare("placement.crier.dev/from-external-ips", str, set_by_users=False)
"""Marks a Service whose address came from spec.externalIPs, and so follows an edit of that field."""
REQUESTED_POOL: Final = _declare("placement.crier.dev/requested-pool", str, set_by_users=False)
"""The pool that a Service named when it got its address.  It keeps the address if that pool is renamed."""
FORMER_ADDRESSES: Final = _declare("crier.dev/former-addresses", str, set_by_users=False)
"""The controller writes the addresses that a Service has lost into this annotation."""
UNTRIED_ANNOTATION: Final = _declare("probe.crier.dev/untried-addresses", str, set_by_users=False)
"""The controller lists new addresses here until ARP probes have shown that no other host has them."""
NODE_ANNOTATION: Final = _declare("crier.dev/node", values.parse_node_name)
"""The node that should own the addresses.  The controller writes it, and users may change it."""
CHOSEN_NODE_ANNOTATION: Final = _declare("placement.crier.dev/chosen-node", str, set_by_users=False)
"""Repeats `NODE_ANNOTATION` if Crier has chosen that node, to tell it from a user's choice."""
AVOIDED_NODES_ANNOTATION: Final = _declare("placement.crier.dev/avoided-nodes", str, set_by_users=False)
"""The controller lists the nodes on which the Service has failed after a move.  See `avoided_nodes.py`."""
BALANCE_ANNOTATION: Final = _declare("crier.dev/balance", values.switch("false"))
"""With "false", the address's node serves all new connections, although `--balance` would spread them."""
SHARE_LOCAL_ANNOTATION: Final = _declare("crier.dev/share-local", values.switch("true"))
"""With "true" on each of them, Services share an address whatever their policies and selectors."""
PROXY_ANNOTATION: Final = _declare("crier.dev/proxy", values.switch("true"))
"""Says whether the Service's pods are a proxy, whatever its labels say.  See `proxies.py`."""
EGRESS_ANNOTATION: Final = _declare("crier.dev/egress", str)
"""With "true", the Service's pods connect out from its addresses (SNAT).  `egress.py` checks it, and the two
annotations below.
"""
EGRESS_TO_ANNOTATION: Final = _declare("crier.dev/egress-to", str)
"""Limits the SNAT to some destinations."""
EGRESS_EXCEPT_ANNOTATION: Final = _declare("crier.dev/egress-except", str)
"""Names destinations for which the pods keep their normal source."""
GATEWAYS_ANNOTATION: Final = _declare(
    gateways.GATEWAYS_ANNOTATION, gateways.parse_gateways, kind="IPAddressPool", if_invalid=INVALID_GATEWAYS
)
"""The routers to which the replies from the pool's addresses go."""
_POOL_RULE: Final = {"kind": "IPAddressPool", "if_invalid": CONFIGURATION_ERROR}
SHARE_ACROSS_NAMESPACES: Final = _declare(
    "crier.dev/share-across-namespaces", values.parse_sharing, **_POOL_RULE
)
"""With "false", Services of different namespaces may not share an address."""
MAX_LEASES_ANNOTATION: Final = _declare("crier.dev/max-leases", values.parse_lease_limit, **_POOL_RULE)
"""Limits the DHCP leases of a pool with the entry `0.0.0.0/32`."""
MAX_NAMESPACE_LEASES_ANNOTATION: Final = _declare(
    "crier.dev/max-leases-per-namespace", values.parse_lease_limit, **_POOL_RULE
)
"""Limits those of the leases that the Services of one namespace have."""
ALERT_UNANNOUNCED: Final = _declare(
    "crier.dev/alert-unannounced", values.switch("false"), kind="IPAddressPool"
)
"""With "false", the pool's addresses cause no `CrierServiceNotAnnounced`: another program announces them."""
GOSSIP_FAILOVER_ANNOTATION: Final = _declare(
    "crier.dev/gossip-failover", values.switch("true"), kind="BGPPeer"
)
"""With "true", the living nodes lower their BGP MED when a node dies, so that routers avoid its routes."""
DRAIN_ANNOTATION: Final = _declare("crier.dev/drain", values.parse_whole_drain, kind="Node")
"""The addresses that the node hands over; "*" for all.  Its valid entries apply even beside invalid ones."""
CLOSE_ANNOTATION: Final = _declare("crier.dev/close-connections", values.switch("true"), kind="Node")
"""With "true", a node that is drained of all addresses resets the connections that still need it."""

# The end of the table.

IGNORE_ADVICE: Final = (
    f"make it ignore {ALLOCATED_FROM} and the annotations under crier.dev, placement.crier.dev and "
    "probe.crier.dev (docs/guides/gitops.md)"
)
"""What to do about a tool that removes the annotations which the controller writes."""
BOOKKEEPING_KINDS: Final = frozenset(
    {
        "ConfigurationState",
        "CustomResourceDefinition",
        "Event",
        "Lease",
        "ServiceBGPStatus",
        "ServiceL2Status",
    }
)
"""The kinds on which Crier and its chart keep further annotations for themselves."""
OF_EGRESS: Final = (EGRESS_ANNOTATION, EGRESS_TO_ANNOTATION, EGRESS_EXCEPT_ANNOTATION)
SET_BY_USERS: Final[frozenset[str]] = frozenset(name for name, each in DECLARED.items() if each.set_by_users)
BY_LOWER_CASE: Final = {
    name.rpartition("/")[2].lower(): name
    for name, each in ON_ANY_KIND.items()
    if each.set_by_users and not name.startswith(OLD_PREFIX)
}
"""The annotations that users can set, by their names in lower case. This finds wrong spellings."""
CRIER_EQUIVALENTS: Final = {
    "kube-vip.io/loadbalancerIPs": LOAD_BALANCER_IPS,
    "io.cilium/lb-ipam-ips": LOAD_BALANCER_IPS,
    "lbipam.cilium.io/ips": LOAD_BALANCER_IPS,
    "io.cilium/lb-ipam-sharing-key": ALLOW_SHARED_IP,
    "lbipam.cilium.io/sharing-key": ALLOW_SHARED_IP,
    "projectcalico.org/loadBalancerIPs": LOAD_BALANCER_IPS,
    "projectcalico.org/ipv4pools": ADDRESS_POOL,
    "projectcalico.org/ipv6pools": ADDRESS_POOL,
    "purelb.io/addresses": LOAD_BALANCER_IPS,
    "purelb.io/service-group": ADDRESS_POOL,
    "purelb.io/allow-shared-ip": ALLOW_SHARED_IP,
    "eip.openelb.kubesphere.io/v1alpha2": ADDRESS_POOL,
}
"""Annotations of other bare-metal load balancers, each with the name of Crier's equivalent."""
_OF_OTHER_LOAD_BALANCER: Final = re.compile(
    r"""([^/]*\.)?(
        kube-vip\.io | purelb\.io | loxilb\.io | projectcalico\.org | lbipam\.cilium\.io
        | (openelb|porter)\.kubesphere\.io | svccontroller\.k3s\.cattle\.io | cis\.f5\.com | ako\.vmware\.com
        | service\.beta\.kubernetes\.io | cloud\.google\.com | networking\.gke\.io | oraclecloud\.com
        | kubernetes\.(civo|digitalocean)\.com | cloudprovider\.harvesterhci\.io
    )/
    | ([^/]*[.-])?(load-?balancer|lb)[.-][^/]*/
    | (io\.cilium|(service\.(alpha\.)?)?kubernetes\.io)/(.*-)?(load-?balancer|e?lb)\b""",
    re.VERBOSE | re.IGNORECASE,
)
"""Matches the annotations of other load balancers: by their prefixes, or by "lb" or "load-balancer" in the
prefix.  `kubernetes.io` and `io.cilium` have other uses, too, so there the name must contain such a word."""
_FOR_FIELDS: Final = {
    "loadBalancerSourceRanges": re.compile(
        r"source-ranges$|allowed-ip-ranges$|allow-rules$|firewall-acl$|(load-?balancer|lb)-internal$"
    ),
    "externalTrafficPolicy": re.compile(r"kubernetes\.io/external-traffic$"),
}
"""Fields of a Service's spec, and the ends of the annotations that do their job in a cloud."""
_MEANT_FOR_CRIER: Final = re.compile(
    r"[^/]*(metal+i?b|metal-lb)|crier[./]|(loadbalancerips|address-pool|allow-shared-ip)$"
)
"""Matches the start of an annotation in lower case that is meant for Crier or MetalLB."""
MAX_INEFFECTIVE: Final = 5
"""Limit for the ineffective annotations of one Service that are kept, to warn of them."""
MAX_TEXT: Final = 512
"""Longest text that is kept whole, in characters. A valid value has at most 253, except a sharing key."""


def keep_declared(annotations: Mapping[str, str] | None, kind: Kind = "Service") -> dict[Name[Any], str]:
    """Return the annotations that Crier reads on this kind of object."""
    if not annotations:
        return {}
    shorten = shorten_with_hash if kind in ("Service", "Namespace") else str  # any tenant may write these
    return {name: shorten(annotations[name]) for name in BY_KIND[kind] if name in annotations}


def keep_declared_and_ineffective(annotations: Mapping[str, str] | None) -> dict[Name[Any], str]:
    """Do the same as `keep_declared`, but also return a few annotations without effect; see `is_ineffective`.

    Only the names of these are kept; their values become "".
    """
    ineffective = heapq.nsmallest(MAX_INEFFECTIVE, filter(is_ineffective, annotations or ()))
    return keep_declared(annotations) | dict.fromkeys(cast("list[Name[Any]]", ineffective), "")


def is_ineffective(name: str) -> bool:
    """Return True if an annotation is meant for Crier or another load balancer, but has no effect."""
    if is_for_other_load_balancer(name) or find_replacing_field(name):
        return True
    return name not in DECLARED and is_for_us(name)


def is_for_us(name: str) -> bool:
    """Return True if the prefix of an annotation is that of Crier or MetalLB, or nearly."""
    return _MEANT_FOR_CRIER.match(name.lower()) is not None


def is_for_other_load_balancer(name: str) -> bool:
    return _OF_OTHER_LOAD_BALANCER.match(name) is not None and not is_for_us(name)


def find_replacing_field(name: str) -> str:
    """Return the field of the spec that replaces an annotation for a cloud's load balancer, or ""."""
    if not name.startswith("service."):
        return ""
    return next((field for field, ending in _FOR_FIELDS.items() if ending.search(name)), "")


def shorten_with_hash(text: str) -> str:
    """Return the text, or its start and its hash if it is long.  So different texts still differ."""
    if len(text) <= MAX_TEXT:
        return text
    digest = hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()
    return f"{text[:64]}... ({len(text)} characters, SHA-256 {digest})"


def read_with_either_prefix(annotations: Annotations, name: str) -> str:
    """Return the value of an annotation, or "" if it is not set. `name` has no prefix.

    If the annotation is set with both prefixes, return the value with the current prefix.
    """
    current = annotations.get(Name(PREFIX + name))
    return annotations.get(Name(OLD_PREFIX + name), "") if current is None else current


def read_value[T](annotations: Annotations, name: Name[T], default: T) -> T:
    """Return the parsed value of an annotation; `default` if it is not set, empty or invalid."""
    try:
        return cast("T", ON_ANY_KIND[name].parse(text)) if (text := annotations.get(name)) else default
    except ValueError:
        return default


class InvalidValue(NamedTuple):
    """An annotation whose value Crier cannot use."""

    name: str
    why: str
    reason: str
    """The reason of the Event about it."""

    def __str__(self) -> str:
        effect = "this value has no effect: " if self.reason == LIKELY_MISTAKE else ""
        return f"metadata.annotations[{self.name}]: {effect}{self.why}"


def find_invalid_values(annotations: Annotations, kind: Kind) -> Iterator[InvalidValue]:
    """Yield the annotations of an object whose parsers refuse their values.  An empty one is no error."""
    for name, declared in BY_KIND[kind].items():
        if name not in annotations or declared.parse is str:
            continue
        try:
            if annotations[name]:
                declared.parse(annotations[name])
            else:
                yield InvalidValue(name, "it is empty", LIKELY_MISTAKE)
        except ValueError as problem:
            yield InvalidValue(name, str(problem), declared.if_invalid)


def list_with_old_prefix(annotations: Annotations) -> tuple[str, ...]:
    """Return the names of all annotations that are set with the old prefix."""
    return tuple(OLD_PREFIX + name for name in _METALLB_NAMES if OLD_PREFIX + name in annotations)
