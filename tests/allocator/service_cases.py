"""Lists cases for the allocation: a Service, and the addresses and Events that it gets from MetalLB.

Each case begins with its name and the Service.  `gets` then has the expected addresses, and Events as
`Reason="part of the message"`.  `refused` has a part of the Event AllocationFailed, and the pools if they are
not `POOLS`.  `silent` expects no Event, and `untouched` no write either.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from crier.kube.model.annotations import ALLOCATED_FROM
from crier.kube.model.pool import PoolObject
from crier.kube.model.service import Service
from tests.allocator.simulated_cluster import pool, service

ONE = pool("one", "192.0.2.0/31")
TWO = pool("two", "198.51.100.16/30", autoAssign=False)
SIX = pool("six", "2001:db8::/127")
DUAL = pool("dual", "203.0.113.0/31", "2001:db8:1::/127", autoAssign=False)
BOTH = pool("both", "203.0.113.0/31", "2001:db8:1::/127")
GOLD = {"serviceAllocation": {"namespaces": ["gold"], "priority": 10}}
MINE = pool("mine", "192.0.2.0/24", **GOLD)
BUGGY = pool("a", "192.0.2.0/24", avoidBuggyIPs=True)
WEB = {"serviceSelectors": [{"matchLabels": {"app": "web"}}]}
POOLS = (ONE, TWO, SIX, DUAL)
OLD_IPS = "metallb.universe.tf/loadBalancerIPs"
FIRST_TWO = ("203.0.113.0", "2001:db8:1::")


def lb(family: str = "v4", *ingress: str, ip: str = "", **annotations: str) -> Service:
    """Return the LoadBalancer `default/s`.

    `ingress`: the addresses in its status.  `ip`: spec.loadBalancerIP.  `annotations`: by their names without
    the prefix and with `_` instead of `-`; `ips` stands for loadBalancerIPs.
    """
    names = {"ips": "loadBalancerIPs", "pool": "address-pool", "share": "allow-shared-ip"}
    names["allocated_from"] = "ip-allocated-from-pool"
    notes = {f"metallb.io/{names[name]}": value for name, value in annotations.items()}
    return service("default/s", family, *ingress, load_balancer_ip=ip, annotations=notes)


def prefer(plain: Service) -> Service:
    return replace(plain, ip_family_policy="PreferDualStack")


def external(plain: Service, *addresses: str) -> Service:
    return replace(plain, external_ips=addresses)


def six_first(dual: Service) -> Service:
    return replace(dual, ip_families=("IPv6", "IPv4"))


@dataclass(frozen=True)
class Case:
    name: str
    service: Service
    ips: tuple[str, ...]
    pool: str = ""
    """Expected pool in the annotation; "" for the pool that has the address."""
    events: dict[str, str] = field(default_factory=dict)
    """For the reasons of expected Events, a text that the message must contain."""
    pools: tuple[PoolObject, ...] = POOLS
    silent: bool = False
    """True if there must be no Event."""
    untouched: bool = False
    """True if the controller must not write to the Service."""


def gets(
    name: str, asked: Service, *ips: str, pool: str = "", pools: tuple[PoolObject, ...] = POOLS, **events: str
) -> Case:
    return Case(name, asked, ips, pool, events, pools)


def silent(name: str, asked: Service, *ips: str) -> Case:
    return Case(name, asked, ips, silent=True)


def untouched(name: str, asked: Service, *ips: str) -> Case:
    return Case(name, asked, ips, silent=True, untouched=True)


def refused(name: str, asked: Service, why: str, *pools: PoolObject) -> Case:
    return Case(name, asked, (), events={"AllocationFailed": why}, pools=pools or POOLS)


def restricted(**allocation: Any) -> tuple[PoolObject, ...]:
    """Return two pools.  The second one by name has this `serviceAllocation`."""
    return pool("a", "198.51.100.0/24"), pool("z", "192.0.2.0/24", serviceAllocation=allocation)


OTHER_FAMILY = "does not match the ipFamily"
CASES = [
    # ---------------------------------------------------------------- Services without an address
    untouched("no load balancer", replace(lb(), type="ClusterIP")),
    gets("a plain load balancer", lb(), "192.0.2.0", IPAllocated='Assigned IP ["192.0.2.0"]'),
    gets("IPv6", lb("v6"), "2001:db8::", IPAllocated='Assigned IP ["2001:db8::"]'),
    silent(
        "was a load balancer",
        replace(lb("v4", "192.0.2.0"), type="NodePort", annotations={ALLOCATED_FROM: "one"}),
    ),
    silent("no cluster address yet", replace(lb("v4", "192.0.2.0"), cluster_ips=())),
    untouched("another loadBalancerClass", replace(lb(), load_balancer_class="other")),
    gets("headless", replace(lb(), cluster_ips=("None",)), noclusterIPsIPFamily="None"),
    gets("no pools at all", lb("v4", "192.0.2.0"), pools=(), AllocationFailed="no available IPs"),
    # ------------------------------------------------------------ asking for an address
    gets("by field", lb(ip="192.0.2.1"), "192.0.2.1"),
    gets("by annotation", lb(ips="192.0.2.1"), "192.0.2.1"),
    gets(
        "by the old annotation",
        replace(lb(), annotations={OLD_IPS: "192.0.2.1"}),
        "192.0.2.1",
        deprecatedAnnotation=OLD_IPS,
    ),
    gets(
        "the new key wins, even when it is empty",
        replace(lb(), annotations={OLD_IPS: "192.0.2.1", "metallb.io/loadBalancerIPs": ""}),
        "192.0.2.0",
    ),
    gets("from a pool without autoAssign", lb(ip="198.51.100.17"), "198.51.100.17", pool="two"),
    refused(
        "by field and annotation",
        lb(ip="192.0.2.1", ips="192.0.2.1"),
        "service can not have both metallb.io/loadBalancerIPs and svc.Spec.LoadBalancerIP",
    ),
    refused(
        "no address, in the field",
        lb(ip="please"),
        'Failed to allocate IP for "default/s": invalid spec.loadBalancerIP "please": must be an IP address',
    ),
    refused(
        "no address, in the annotation",
        lb(ips="192.0.2.1,x"),
        'invalid metallb.io/loadBalancerIPs: "192.0.2.1,x": metallb.io/loadBalancerIPs must be an IP',
    ),
    refused(
        "in no pool",
        lb(ip="1.2.3.4"),
        '["1.2.3.4"] is not allowed in config (dual: does not have 1.2.3.4; one: does not have 1.2.3.4; ',
    ),
    refused(
        "of another family",
        lb(ip="2001:db8::1"),
        f'requested loadBalancer IP(s) ["2001:db8::1"] {OTHER_FAMILY} of the service, which is ipv4',
    ),
    refused(
        "two of one family",
        lb("dual", ips="192.0.2.0,192.0.2.1"),
        '"192.0.2.0" "192.0.2.1" has the same family',
    ),
    refused(
        "three",
        lb("dual", ips="192.0.2.0,192.0.2.1,2001:db8::"),
        'more than two addresses ["192.0.2.0" "192.0.2.1" "2001:db8::"]',
    ),
    refused(
        "not in the pool asked for",
        lb(ip="192.0.2.1", pool="two"),
        'requested loadBalancer IP(s) ["192.0.2.1"] is not compatible with requested address pool two '
        "(one: has what is requested)",
    ),
    gets(
        "spaces and the user's order",
        lb("dual", ips=" 2001:db8:1::1 , 203.0.113.1"),
        *("2001:db8:1::1", "203.0.113.1"),
        pool="dual",
    ),
    refused(
        "both families, from two pools",
        lb("dual", ips="192.0.2.0,2001:db8::"),
        '["192.0.2.0" "2001:db8::"] is not allowed in config '
        "(one: does not have 2001:db8::; six: does not have 192.0.2.0)",
        *(ONE, SIX),
    ),
    refused("one address for a dual-stack service", lb("dual", ip="203.0.113.1"), OTHER_FAMILY),
    refused("one address for PreferDualStack", prefer(lb("dual", ip="203.0.113.1")), OTHER_FAMILY),
    refused("two addresses for a single-stack service", lb(ips="203.0.113.1,2001:db8:1::1"), OTHER_FAMILY),
    # ------------------------------------------- asking for an address in spec.externalIPs
    gets("by external address", external(lb(), "203.0.113.7", "192.0.2.1"), "192.0.2.1"),
    gets("no pool has the external address", external(lb(), "10.0.0.11", "x"), "192.0.2.0"),
    gets("external addresses of both families", external(lb("dual"), *FIRST_TWO), *FIRST_TWO, pool="dual"),
    gets("the annotation goes first", external(lb(ips="192.0.2.0"), "192.0.2.1"), "192.0.2.0"),
    gets("its pool has no such address", external(lb(pool="two"), "192.0.2.1"), "198.51.100.16", pool="two"),
    gets(
        "the pool is not for this Service",
        external(lb(), "198.51.100.9"),
        "192.0.2.0",
        pools=(ONE, pool("gold", "198.51.100.0/24", **GOLD)),
    ),
    refused(
        "an external address of another family",
        external(lb(), "2001:db8::1"),
        f'requested loadBalancer IP(s) ["2001:db8::1"] {OTHER_FAMILY}',
    ),
    refused(
        "two external addresses of one family",
        external(lb(), "192.0.2.0", "192.0.2.1"),
        'spec.externalIPs: "192.0.2.0" "192.0.2.1" has the same family',
    ),
    # --------------------------------------------------------------- asking for a pool
    gets("a pool", lb(pool="two"), "198.51.100.16", pool="two"),
    refused(
        "no such pool", lb(pool="gone"), 'unknown pool "gone" (dual: not requested; one: not requested; '
    ),
    refused(
        "a pool without the family",
        lb("v6", pool="two"),
        "no available IPs in pool two for ipv6 IPFamily (two: has no ipv6 addresses)",
    ),
    refused("a pool for others", lb(pool="mine"), "pool mine not compatible for ip assignment", MINE),
    refused("an address for others", lb(ip="192.0.2.9"), "pool mine not compatible for ip assignment", MINE),
    # ----------------------------------------------------------- what it has already
    untouched(
        "it is right", replace(lb("v4", "192.0.2.1"), annotations={ALLOCATED_FROM: "one"}), "192.0.2.1"
    ),
    silent("it is right, but does not say from where", lb("v4", "192.0.2.1"), "192.0.2.1"),
    untouched(
        "it is right, spelled otherwise",
        replace(lb("v6", "2001:DB8:0::1"), annotations={ALLOCATED_FROM: "six"}),
        "2001:DB8:0::1",
    ),
    gets("it asked for another", lb("v4", "192.0.2.0", ip="192.0.2.1"), "192.0.2.1"),
    refused(
        "it asked for another that no pool has",
        lb("v4", "192.0.2.0", ip="1.2.3.4"),
        "is not allowed in config",
    ),
    gets(
        "it asks for nonsense by now",
        lb("v4", "192.0.2.0", ip="x"),
        "192.0.2.0",
        LoadBalancerFailed='invalid requested loadbalancer IPs: invalid spec.loadBalancerIP "x"',
    ),
    gets("it asked for another pool", lb("v4", "192.0.2.0", pool="two"), "198.51.100.16", pool="two"),
    gets(
        "the controller starts, and its pool has got another name",
        lb("v4", "192.0.2.1", pool="gone", allocated_from="gone"),
        "192.0.2.1",
        pools=(ONE,),
        UnknownPool='there is no pool "gone"; the Service keeps its address from pool "one"',
    ),
    gets(
        "in no pool any more",
        lb("v4", "1.2.3.4"),
        "192.0.2.0",
        ClearAssignment='current IP for "default/s" not allowed by config, will attempt for new IP '
        'assignment: ["1.2.3.4"] is not allowed in config',
    ),
    gets("nonsense and a hostname", lb("v4", "", "bogus"), "192.0.2.0", nolbIPsIPFamily='["bogus"]'),
    silent("a hostname beside it", lb("v4", "", "192.0.2.1"), "192.0.2.1"),
    gets("of the other family", lb("v6", "192.0.2.1"), "2001:db8::"),
    gets("of the other family, the other way", lb("v4", "2001:db8::1"), "192.0.2.0"),
    gets(
        "three of them",
        lb("v4", "192.0.2.0", "192.0.2.1", "2001:db8::"),
        "192.0.2.0",
        nolbIPsIPFamily='["192.0.2.0" "192.0.2.1" "2001:db8::"]',
    ),
    silent(
        "the user's order is kept",
        lb("dual", "2001:db8:1::1", "203.0.113.1", ips="203.0.113.1,2001:db8:1::1"),
        *("2001:db8:1::1", "203.0.113.1"),
    ),
    # ------------------------------------------------------------------- dual stack
    gets(
        "both",
        lb("dual"),
        *FIRST_TWO,
        pools=(ONE, SIX, BOTH),
        IPAllocated='Assigned IP ["203.0.113.0" "2001:db8:1::"]',
    ),
    gets("IPv4 first, whatever is primary", six_first(lb("dual")), *FIRST_TWO, pools=(BOTH,)),
    refused(
        "RequireDualStack, no pool has both",
        lb("dual"),
        "no available IPs (one: is not dual-stack; six: is not dual-stack)",
        *(ONE, SIX),
    ),
    Case(
        "RequireDualStack, one cluster address",
        replace(lb("v4"), ip_family_policy="RequireDualStack"),
        (),
        events={"not enough clusterips": "Service requires dual stack but not enough clusterips [10.96.0.1]"},
    ),
    gets(
        "both there, one family by now",
        lb("v4", "203.0.113.1", "2001:db8:1::1"),
        "203.0.113.0",
        pools=(BOTH,),
        IPAllocated='Assigned IP ["203.0.113.0"]',
    ),
    gets(
        "both there and asked for, one family by now",
        lb("v4", "203.0.113.1", "2001:db8:1::1", ips="203.0.113.1"),
        "203.0.113.1",
        pools=(BOTH,),
    ),
    gets("RequireDualStack, one there", lb("dual", "203.0.113.1"), *FIRST_TWO, pools=(BOTH,)),
    gets("PreferDualStack, a pool has both", prefer(lb("dual")), *FIRST_TWO, pools=(ONE, SIX, BOTH)),
    gets("PreferDualStack, none has both", prefer(lb("dual")), "192.0.2.0", pools=(ONE, SIX)),
    gets("PreferDualStack, IPv6 is primary", prefer(six_first(lb("dual"))), "2001:db8::", pools=(ONE, SIX)),
    gets("PreferDualStack, only the other there", prefer(lb("dual")), "2001:db8::", pools=(SIX,)),
    gets(
        "PreferDualStack, one there, its pool has both",
        prefer(lb("dual", "203.0.113.1")),
        *("203.0.113.1", "2001:db8:1::"),
        pools=(BOTH,),
        IPAllocated='Assigned additional IP "2001:db8:1::"',
    ),
    gets(
        "PreferDualStack, IPv6 there",
        prefer(lb("dual", "2001:db8:1::1")),
        *("2001:db8:1::1", "203.0.113.0"),
        pools=(BOTH,),
    ),
    gets(
        "PreferDualStack, one there, another pool has both",
        prefer(lb("dual", "192.0.2.1")),
        "192.0.2.1",
        pools=(ONE, BOTH),
        AdditionalAssignFailed="cannot assign additional IP in PreferDualStack: no available IPs in pool one "
        "for ipv6 IPFamily (one: has no ipv6 addresses)",
    ),
    # Here MetalLB adds and removes a second address again and again.
    gets("PreferDualStack, one cluster address", prefer(lb("v4")), "203.0.113.0", pools=(BOTH,)),
    # ------------------------------------------------------------- pools with a purpose
    gets("by namespace", lb(), "192.0.2.0", pools=restricted(namespaces=["default"])),
    gets("by label", replace(lb(), labels={"app": "web"}), "192.0.2.0", pools=restricted(**WEB)),
    gets(
        "by namespace and label, one is wrong",
        lb(),
        "198.51.100.0",
        pools=restricted(namespaces=["default"], **WEB),
    ),
    gets(
        "by priority alone",
        lb(),
        "192.0.2.0",
        pools=(
            pool("a", "198.51.100.0/24", serviceAllocation={"priority": 20}),
            pool("m", "203.0.113.0/24", serviceAllocation={}),
            pool("z", "192.0.2.0/24", serviceAllocation={"priority": 10}),
        ),
    ),
    gets(
        "no priority comes last",
        lb(),
        "192.0.2.0",
        pools=(
            pool("a", "198.51.100.0/24", serviceAllocation={"namespaces": ["default"]}),
            pool("z", "192.0.2.0/24", serviceAllocation={"namespaces": ["default"], "priority": 90}),
        ),
    ),
    gets(
        "autoAssign false is not drawn from",
        lb(),
        "198.51.100.0",
        pools=(
            pool("a", "192.0.2.0/24", autoAssign=False, serviceAllocation={"priority": 1}),
            pool("z", "198.51.100.0/24"),
        ),
    ),
    refused(
        "why not, pool by pool",
        lb(),
        'no available IPs (a: autoAssign is false; b: is not for namespace "default"; '
        "six: has no ipv4 addresses)",
        *(pool("a", "192.0.2.0/24", autoAssign=False), pool("b", "198.51.100.0/24", **GOLD), SIX),
    ),
    refused("an overlong request", lb(ips="192.0.2.0" + " " * 200), "invalid metallb.io/loadBalancerIPs"),
    refused("the first mistake", external(lb(ip="typo"), "192.0.2.0", "192.0.2.1"), "spec.loadBalancerIP"),
    gets("beside a foreign address", lb("v4", "10.0.0.1", "192.0.2.1"), "192.0.2.1"),
    gets("beside a foreign family", lb("v4", "192.0.2.1", "fd00:9::1"), "192.0.2.1"),
    # ------------------------------------------------------------------------ buggy IPs
    gets("IPv6 has none", lb("v6"), "2001:db8::", pools=(pool("a", "2001:db8::/64", avoidBuggyIPs=True),)),
    gets("neither .0 nor .255", lb(), "192.0.2.1", pools=(BUGGY,)),
    refused(
        "not even asked for",
        lb(ip="192.0.2.0"),
        "is not allowed in config (a: avoidBuggyIPs keeps it back)",
        BUGGY,
    ),
    gets(
        "it has one", lb("v4", "192.0.2.255"), "192.0.2.1", pools=(BUGGY,), ClearAssignment="is not allowed"
    ),
]
