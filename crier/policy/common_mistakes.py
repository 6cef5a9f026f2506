"""Finds configuration that is valid but probably a mistake, such as a misspelled annotation.

The controller reports the results as Events, and `crier doctor` and `crier check` print them.

`DECLARED` has the valid annotations of Services, and `ON_ANY_KIND` those of all kinds.  `BY_LOWER_CASE` finds
one by its name without the prefix.  `CRIER_EQUIVALENTS` maps the annotations of other load balancers to
Crier's.  `find_replacing_field` returns the field of the spec that replaces a cloud provider's annotation.
Egress is the SNAT of a Service's pods to its address, and the text `NO_EFFECT` says that it does not apply.
"""

from __future__ import annotations

import heapq
import re
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_interface
from typing import Final

from crier.kube.model.addresses import Address, Network, parse_address, parse_valid_addresses
from crier.kube.model.annotations import (
    ALLOW_SHARED_IP,
    BALANCE_ANNOTATION,
    BY_LOWER_CASE,
    CRIER_EQUIVALENTS,
    DECLARED,
    EGRESS_ANNOTATION,
    EGRESS_EXCEPT_ANNOTATION,
    EGRESS_TO_ANNOTATION,
    NODE_ANNOTATION,
    OLD_PREFIX,
    ON_ANY_KIND,
    PREFIX,
    SET_BY_USERS,
    SHARE_LOCAL_ANNOTATION,
    Annotations,
    Name,
    find_invalid_values,
    find_replacing_field,
    is_for_other_load_balancer,
    is_ineffective,
    read_value,
)
from crier.kube.model.annotations import read_with_either_prefix as read_annotation
from crier.kube.model.egress import NO_EFFECT, EgressMistake, read_egress
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.ops.text import find_unsubstituted_variable
from crier.policy.node_entries import NodeEntry

MAX_UNKNOWN: Final = 5
"""Number of unknown annotations that are explained.  An object can have many thousands."""
OLD_CONFIG_MAP: Final = "this is the configuration of MetalLB 0.12 and older, which Crier does not read"
OLD_CONFIG_MAP_FIX: Final = (
    "create an IPAddressPool with its addresses, and an L2Advertisement or BGPAdvertisement"
)


def explain_misaligned_cidr(text: str) -> str:
    """Return a warning for a network like 192.0.2.16/24, whose address is not the first one of the network.

    The network starts at 192.0.2.0, and the user may not expect this.  Return "" for all other entries.
    """
    try:
        interface = ip_interface(text.strip())
    except ValueError:
        return ""
    network = interface.network
    if "/" not in text or interface.ip == network.network_address:
        return ""
    return (
        f"{text} means {network[0]}-{network[-1]}, because a /{network.prefixlen} starts at {network[0]}; "
        f"write {network} if you mean that, or a range that starts at {interface.ip}"
    )


def is_config_map_format(text: str) -> bool:
    """Return whether the key `config` of a ConfigMap has pools in the form of MetalLB 0.12."""
    return re.search(r"^ *address-pools *:", text, re.MULTILINE) is not None


def explain_useless_annotations(service: Service) -> tuple[str, ...]:
    """Return a warning for each annotation of a Service that has no effect.

    A cloud provider's annotation gets none if the Service also sets the field that does its job.
    """
    is_set = {
        "loadBalancerSourceRanges": service.has_source_ranges,
        "externalTrafficPolicy": service.has_local_policy,
    }
    annotations = service.annotations
    to_check = {key: annotations[key] for key in annotations if not is_set.get(find_replacing_field(key))}
    return (*explain_unknown_annotations(to_check), *_explain_egress_networks(service))


def _explain_egress_networks(service: Service) -> Iterator[str]:
    """Yield a warning for each list of egress destinations that matches no packet of the Service."""
    try:
        request = read_egress(service)
    except EgressMistake:
        return  # that has a message of its own
    of_addresses = {f"IPv{address.version}" for address in parse_valid_addresses(service.ingress_ips)}
    families = of_addresses or set(service.ip_families)
    if request is None or not families:
        return
    for key, networks, effect in (
        (EGRESS_TO_ANNOTATION, request.destinations, f", so {NO_EFFECT}"),
        (EGRESS_EXCEPT_ANNOTATION, request.exceptions, ""),
    ):
        if networks and families.isdisjoint(f"IPv{each.version}" for each in networks):
            reason = (
                f"it names only IPv{networks[0].version} networks, but the Service has only {min(families)}"
            )
            yield f'annotation "{key}" has no effect: {reason}{effect}'
    if request.destinations and all(_is_covered(each, request.exceptions) for each in request.destinations):
        key, other = EGRESS_TO_ANNOTATION, EGRESS_EXCEPT_ANNOTATION
        yield f'annotation "{key}" has no effect: "{other}" covers all its networks, so {NO_EFFECT}'


def _is_covered(network: Network, others: Iterable[Network]) -> bool:
    return any(network[0] in other and network[-1] in other for other in others)


def explain_useless_on_node_address(
    service: Service, addresses: Iterable[Address], entries: Mapping[Address, NodeEntry]
) -> Iterator[str]:
    """Yield a warning for each annotation that cannot apply, because the Service has a node's own address.

    The node's kernel serves that address without Crier.  `entries`: the nodes' addresses that pools offer.
    """
    addresses, annotations = tuple(addresses), service.annotations
    own = [each for each in addresses if each in entries]
    if not own:
        return
    reason = f"{own[0]} is the own address of node {entries[own[0]].node}"
    if annotations.get(EGRESS_ANNOTATION, "").strip().lower() == "true":
        key = EGRESS_ANNOTATION
        yield f'annotation "{key}" has no effect for this address: {reason}, and gets no SNAT'
    if len(own) < len(addresses):
        return  # the remaining annotations apply to the address of the other IP family
    if service.is_pinned_by_user:  # a user has chosen its node
        yield f'annotation "{NODE_ANNOTATION}" has no effect: {reason}, and cannot move'
    if read_value(annotations, BALANCE_ANNOTATION, default=False):
        yield f'annotation "{BALANCE_ANNOTATION}" has no effect: {reason}, which serves it alone'


def explain_unknown_annotations(annotations: Annotations) -> tuple[str, ...]:
    """Return a warning for each annotation that is meant for a load balancer, but has no effect.

    `is_ineffective` finds both kinds of them: wrong spellings of Crier's or MetalLB's annotations, and the
    correct annotations of other load balancers and of clouds.
    """
    unknown = [
        key for key in annotations if is_ineffective(key) and not _has_crier_equivalent(key, annotations)
    ]
    explanations = [_explain_unknown(key) for key in heapq.nsmallest(MAX_UNKNOWN, unknown)]
    if len(unknown) > MAX_UNKNOWN:
        explanations.append(f"{len(unknown) - MAX_UNKNOWN} more annotations are unknown and have no effect")
    return (*explanations, *_explain_values(annotations))


def _has_crier_equivalent(key: str, annotations: Annotations) -> bool:
    """Return whether `key` is another load balancer's annotation, and Crier's equivalent is set, too.

    Charts that support several load balancers set both, so that is no mistake.
    """
    return key in CRIER_EQUIVALENTS and bool(read_annotation(annotations, CRIER_EQUIVALENTS[key]))


def _explain_unknown(key: str) -> str:
    if equivalent := CRIER_EQUIVALENTS.get(key):
        return f'annotation "{key}" is for another load balancer: write "{PREFIX}{equivalent}"'
    if field := find_replacing_field(key):
        effect = ", so all clients may connect" if field == "loadBalancerSourceRanges" else ""
        return f'annotation "{key}" has no effect outside a cloud{effect}: write spec.{field}'
    if key in ON_ANY_KIND:
        kind = ON_ANY_KIND[key].kind
        return f'annotation "{key}" has no effect on a Service: move it to the {kind}'
    name = re.split("[/.]", key)[-1].lower()
    if is_for_other_load_balancer(key):
        hint = f'; Crier has "{BY_LOWER_CASE[name]}"' if name in BY_LOWER_CASE else ""
        return f'annotation "{key}" is for another load balancer and has no effect{hint}'
    meant = guess_intended_annotation(key)
    place = "" if not meant or meant in DECLARED else f" on the {ON_ANY_KIND[meant].kind}"
    hint = f': did you mean "{meant}"{place}?' if meant else ""
    return f'annotation "{key}" is unknown and has no effect{hint}'


def guess_intended_annotation(key: str, similarity: float = 0.6) -> str:
    """Return the valid annotation that the user probably meant by `key`, or "".  Prefixes are ignored."""
    name = re.split("[/.]", key)[-1].lower()
    import difflib  # only a mistake needs its memory

    similar = difflib.get_close_matches(name, BY_LOWER_CASE, n=1, cutoff=similarity)
    return BY_LOWER_CASE[similar[0]] if similar else ""


def _explain_values(annotations: Annotations) -> Iterator[str]:
    """Yield a warning for each known annotation whose value is silently ignored."""
    for prefix in (PREFIX, OLD_PREFIX):
        key = Name[str](prefix + ALLOW_SHARED_IP)
        if variable := find_unsubstituted_variable(annotations.get(key, "")):  # such as ${NAME}
            yield f'annotation "{key}" contains {variable}, which nothing has replaced by its value'
    for invalid in find_invalid_values(annotations, "Service"):
        yield f'annotation "{invalid.name}" has no effect with this value: {invalid.why}'
    # `crier.dev/share-local` lets Services share an address although their traffic policies or selectors
    # differ.  It only relaxes the rules for a sharing key, so it needs one.
    if SHARE_LOCAL_ANNOTATION in annotations and not read_annotation(annotations, ALLOW_SHARED_IP):
        needed = PREFIX + ALLOW_SHARED_IP
        yield f'annotation "{SHARE_LOCAL_ANNOTATION}" has no effect without "{needed}"'


def find_labels_meant_as_annotations(service: Service, pools: Iterable[Pool]) -> list[str]:
    """Return the labels of a Service that are meant as annotations, unless a pool selects by them."""
    misplaced = (SET_BY_USERS & service.labels.keys()) - service.annotations.keys()
    if not misplaced:
        return []
    selectors = (each for pool in pools if pool.allocation for each in pool.allocation.service_selectors)
    return sorted(misplaced - {requirement.key for each in selectors for requirement in each.requirements})


def shared_across_namespaces(services: Iterable[Service]) -> dict[Address, tuple[str, ...]]:
    """Return the addresses that Services of different namespaces share, each with the Services' keys."""
    services_by_address: dict[Address, list[Service]] = {}
    for service in services:
        for text in service.ingress_ips if service.is_load_balancer else ():
            try:
                services_by_address.setdefault(parse_address(text), []).append(service)
            except ValueError:
                continue  # a host name
    return {
        address: tuple(sorted(service.key for service in sharers))
        for address, sharers in services_by_address.items()
        if len({service.namespace for service in sharers}) > 1
    }
