"""Finds configuration that is valid but probably a mistake, such as a misspelled annotation.

The controller reports the results as Events, and `crier doctor` and `crier check` print them.  `names` is the
module that declares the valid annotations.

In `names`, `DECLARED` has the valid annotations of Services, `ON_ANY_KIND` those of all kinds, and
`OF_OTHERS` the annotations of other load balancers, each with Crier's equivalent.  `find_field` returns the
field of the spec that replaces a cloud provider's annotation.
"""

from __future__ import annotations

import heapq
import re
from collections.abc import Iterable, Iterator
from ipaddress import ip_interface
from typing import Final

from crier.kube.model import annotations as names
from crier.kube.model.addresses import Address, parse_address
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.ops.text import find_variable

MAX_UNKNOWN: Final = 5
"""Number of unknown annotations that are explained.  An object can have many thousands."""
OLD_CONFIG_MAP: Final = "this is the configuration of MetalLB 0.12 and older, which Crier does not read"
OLD_CONFIG_MAP_FIX: Final = (
    "create an IPAddressPool with its addresses, and an L2Advertisement or BGPAdvertisement"
)


def misaligned_cidr(text: str) -> str:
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


def is_old_configuration(text: str) -> bool:
    """Return whether the key `config` of a ConfigMap has pools in the form of MetalLB 0.12."""
    return re.search(r"^ *address-pools *:", text, re.MULTILINE) is not None


def useless_annotations(service: Service) -> tuple[str, ...]:
    """Return a warning for each annotation of a Service that has no effect.

    A cloud provider's annotation is excused if the Service also sets the field that does its job.
    """
    is_set = {
        "loadBalancerSourceRanges": service.has_source_ranges,
        "externalTrafficPolicy": service.is_local,
    }
    annotations = service.annotations
    return unknown_annotations(
        {key: annotations[key] for key in annotations if not is_set.get(names.find_field(key))}
    )


def unknown_annotations(annotations: names.Annotations) -> tuple[str, ...]:
    """Return a warning for each annotation that is meant for a load balancer, but has no effect."""
    unknown = [key for key in annotations if names.is_misspelled(key) and not _is_repeated(key, annotations)]
    explanations = [_explain_unknown(key) for key in heapq.nsmallest(MAX_UNKNOWN, unknown)]
    if len(unknown) > MAX_UNKNOWN:
        explanations.append(f"{len(unknown) - MAX_UNKNOWN} more annotations are unknown and have no effect")
    return (*explanations, *_explain_values(annotations))


def _is_repeated(key: str, annotations: names.Annotations) -> bool:
    """Return whether another load balancer's annotation has Crier's equivalent beside it, as in portable
    charts.
    """
    return key in names.OF_OTHERS and bool(names.read(annotations, names.OF_OTHERS[key]))


def _explain_unknown(key: str) -> str:
    if equivalent := names.OF_OTHERS.get(key):
        return f'annotation "{key}" is for another load balancer: write "{names.PREFIX}{equivalent}"'
    if field := names.find_field(key):
        effect = ", so all clients may connect" if field == "loadBalancerSourceRanges" else ""
        return f'annotation "{key}" has no effect outside a cloud{effect}: write spec.{field}'
    if key in names.ON_ANY_KIND:
        return f'annotation "{key}" has no effect on a Service: move it to the {names.ON_ANY_KIND[key].kind}'
    name = re.split("[/.]", key)[-1].lower()
    if names.is_for_other_load_balancer(key):
        hint = f'; Crier has "{names.BY_LOWER_CASE[name]}"' if name in names.BY_LOWER_CASE else ""
        return f'annotation "{key}" is for another load balancer and has no effect{hint}'
    meant = find_meant(key)
    place = "" if not meant or meant in names.DECLARED else f" on the {names.ON_ANY_KIND[meant].kind}"
    hint = f': did you mean "{meant}"{place}?' if meant else ""
    return f'annotation "{key}" is unknown and has no effect{hint}'


def find_meant(key: str, similarity: float = 0.6) -> str:
    """Return the declared annotation whose name without the prefix is nearest to that of `key`, or ""."""
    name = re.split("[/.]", key)[-1].lower()
    import difflib  # only a mistake needs its memory

    similar = difflib.get_close_matches(name, names.BY_LOWER_CASE, n=1, cutoff=similarity)
    return names.BY_LOWER_CASE[similar[0]] if similar else ""


def _explain_values(annotations: names.Annotations) -> Iterator[str]:
    """Yield a warning for each known annotation whose value is silently ignored."""
    for prefix in (names.PREFIX, names.OLD_PREFIX):
        key = names.Name(prefix + names.ALLOW_SHARED_IP)
        if variable := find_variable(annotations.get(key, "")):
            yield f'annotation "{key}" contains {variable}, which nothing has replaced by its value'
    for key in sorted(names.DECLARED.keys() & annotations.keys()):
        if (choices := names.DECLARED[key].choices) and not names.read_choice(annotations, key):
            yield f'annotation "{key}" has no effect with this value: write "{choices[0]}"'
    if names.SHARE_LOCAL_ANNOTATION in annotations and not names.read(annotations, names.ALLOW_SHARED_IP):
        needed = names.PREFIX + names.ALLOW_SHARED_IP
        yield f'annotation "{names.SHARE_LOCAL_ANNOTATION}" has no effect without "{needed}"'


def annotations_as_labels(service: Service, pools: Iterable[Pool]) -> list[str]:
    """Return the labels of a Service that are meant as annotations, unless a pool selects by them."""
    found = (names.SET_BY_USERS & service.labels.keys()) - service.annotations.keys()
    if not found:
        return []
    selectors = (each for pool in pools if pool.allocation for each in pool.allocation.service_selectors)
    return sorted(found - {requirement.key for each in selectors for requirement in each.requirements})


def shared_across_namespaces(services: Iterable[Service]) -> dict[Address, tuple[str, ...]]:
    """Return the addresses that Services of different namespaces share, each with the keys of its
    Services.
    """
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
