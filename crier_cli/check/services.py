"""Checks the LoadBalancer Services in the input of `crier check` against its pools.  Does no I/O.

It runs the address allocation of Crier's controller on them, and reports each refusal.  For example, two
Services request 192.0.2.10 without a common sharing key: the first one gets it, and the second one an error.
A manifest lacks what only a cluster knows, such as cluster IPs, the LAN's IPv6 prefix and objects in other
files.  The module assumes the best for these, or reports only a warning.

A `Source` is one object of the input: its YAML `document`, and the `decoded` Service.  An `AddressRequest` is
what a Service asks for: `addresses`, a `pool`, a DHCP lease, and its IP `family`; `why_invalid` is the error
if its addresses cannot be parsed.  `choose_addresses` returns the addresses for a request (a `Choice`), or
else a `Refusal`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from ipaddress import IPv6Network, ip_network
from typing import Final

from allocator.addresses.assignment import Assignment
from allocator.addresses.choose import Choice, choose_addresses
from allocator.addresses.explain.explanation import Explanation, RefusalReason
from allocator.addresses.explain.refusals import explain
from allocator.addresses.external import add_external_ips
from allocator.addresses.refusal import Obstacle
from allocator.addresses.request import AddressRequest, read_request
from allocator.addresses.table import AllocationTable
from crier.kube import resources as api
from crier.kube.model.addresses import Family, family_of_all
from crier.kube.model.annotations import ADDRESS_POOL, EGRESS_ANNOTATION, OF_EGRESS
from crier.kube.model.egress import EgressMistake
from crier.kube.model.pool import Pool
from crier.kube.model.service import Service
from crier.ops.text import find_unsubstituted_variable
from crier.policy.common_mistakes import (
    explain_useless_annotations,
    explain_useless_on_node_address,
    find_labels_meant_as_annotations,
)
from crier.policy.node_entries import find_node_entries
from crier_cli.check.documents import Fields, find_line
from crier_cli.check.egress import Senders
from crier_cli.check.manifests import Manifests, Source
from crier_cli.check.without_effect import get_mapping

_EVERY_ADDRESS: Final = Pool(name="any", networks=(ip_network("0.0.0.0/0"), ip_network("::/0")))
"""Stands in for the pools if the input has none, so that conflicts between Services are still found."""


class ServiceChecker:
    """Checks all Services of the input together.  `pools` are the valid pools of the input."""

    def __init__(self, manifests: Manifests, pools: tuple[Pool, ...], *, has_cluster: bool = False) -> None:
        self._manifests, self._pools, self._has_cluster = manifests, pools, has_cluster
        self._services = manifests.sources[api.SERVICES].values()
        self._table = AllocationTable()
        """The pools, and the addresses that the Services have got so far."""
        self._table.configure(map(_assume_lan, pools) if pools else (_EVERY_ADDRESS,))
        # A pool may list a node's own address on purpose, and a Service may then use it on some ports.
        # Without a cluster, there are no Leases in which the nodes name the ports that they need.
        nodes = manifests.decoded(api.NODES)
        self._table.set_node_entries(find_node_entries(self._table.pools, nodes, leases=None))

    def check(self) -> None:
        """Report all mistakes of the Services to the manifests."""
        requests = [(self._read_request(source), source) for source in self._services]
        # Services that request a specific address come first, so that no other Service takes it.
        for request, source in sorted(requests, key=lambda pair: not pair[0].addresses):
            service = _assume_families(source.decoded, request, self._pools)
            self._report_annotations(source, explain_useless_annotations(service))
            # A Service that requests nothing specific can get any free address, and is not checked.
            if request.addresses or request.wants_dhcp or request.pool or request.why_invalid:
                self._allocate(source, request)
        self._check_labels()
        self._check_egress()

    def _allocate(self, source: Source, request: AddressRequest) -> None:
        """Give a Service the address or the pool that it requests, or report why it cannot have it."""
        table = self._table
        choice = choose_addresses(request, table)
        if isinstance(choice, Choice):
            sharing_key = request.sharing_key
            table.assign(
                Assignment(request.service, choice.pool, choice.addresses, request.ports, sharing_key)
            )
            # On a node's own address, the annotations for egress, placement and balancing have no effect.
            warnings = explain_useless_on_node_address(
                source.decoded, choice.addresses, table.avoided.node_entries
            )
            self._report_annotations(source, warnings)
        elif choice.awaited_lease is None:  # a Service that only waits for a DHCP lease is no mistake
            # If no pool has what the Service requests, the explanation has a reason for every pool.  That is
            # slow with thousands of pools, and these reasons are not printed.  An empty table omits them.
            is_missing = choice.obstacle in (Obstacle.UNKNOWN_POOL, Obstacle.IN_NO_POOL)
            is_offered = not is_missing or any(map(table.pools.pool_containing, request.addresses))
            why = explain(choice, request, table if is_offered else AllocationTable())
            self._report_refusal(source, request, why)

    def _report_annotations(self, source: Source, warnings: Iterable[str]) -> None:
        for warning in warnings:
            # A warning begins with `annotation "KEY"`.  For any other text, `find_line` falls back to the
            # line of `annotations`.
            line = find_line(source.document, f"metadata.annotations[{warning.split()[1]}]")
            self._manifests.report(
                source, warning, "correct or remove the annotation", error=False, line=line
            )

    def _report_refusal(self, source: Source, request: AddressRequest, refusal: Explanation) -> None:
        """Report why a Service gets no address.  It is only a warning if other files can change that."""
        if self._has_cluster and refusal.reason in (RefusalReason.IN_USE, RefusalReason.NOT_COMPATIBLE):
            return  # the preview decides, because it knows the sharing keys and labels that an apply keeps
        error = True
        # The requested pool or address is not in the input.  If the input has no pools, or an unreadable one,
        # it may be defined elsewhere.
        if refusal.reason in (RefusalReason.UNKNOWN_POOL, RefusalReason.NOT_ALLOWED):
            error = self._manifests.has_all_objects_of(api.IP_ADDRESS_POOLS)
        elif refusal.reason is RefusalReason.NOT_COMPATIBLE:
            # The pool's `serviceAllocation` refuses the Service.  That is certain only if the Service's
            # namespace is known, and its labels, too, if the pool selects by them.
            allocation = self._table.pools.pools[refusal.faulty_pool].allocation
            needs_labels = allocation is not None and allocation.namespace_selectors
            has_labels = request.namespace in self._manifests.sources[api.NAMESPACES]
            error = source.has_namespace and (has_labels or not needs_labels)
        cause = refusal.text
        if refusal.reason is RefusalReason.NOT_ALLOWED and not refusal.hint:
            cause += ": no pool offers it"
        line = _find_request(source.document, request)
        # The value of a `RefusalReason` is its usual remedy.
        self._manifests.report(source, cause, refusal.hint or refusal.reason.value, error=error, line=line)

    def _check_labels(self) -> None:
        """Report annotations of Services that were written as labels."""
        for source in self._services:
            for label in find_labels_meant_as_annotations(source.decoded, self._pools):
                cause = f"metadata.labels[{label}]: it has no effect as a label"
                is_error = not label.endswith(ADDRESS_POOL)  # a pool in another file may select by this one
                self._manifests.report(source, cause, "move it to metadata.annotations", error=is_error)

    def _check_egress(self) -> None:
        """Report mistakes with `crier.dev/egress`, which SNATs a Service's pods to its address."""
        # Finds the pods that have hostNetwork, or that two Services with egress select.
        senders = Senders()
        for source in self._services:
            try:
                senders.add(source.decoded)
            except EgressMistake as mistake:
                self._report_egress(source, mistake)
        for source, workload in self._manifests.workloads:
            self._manifests.warn(source, senders.find_mistakes(workload))

    def _report_egress(self, source: Source, mistake: EgressMistake) -> None:
        """Report a wrong annotation as an error.  A wrong spec is a warning: a patch can add a selector."""
        is_annotation = mistake.field in OF_EGRESS
        key = mistake.field if is_annotation else EGRESS_ANNOTATION
        if not find_unsubstituted_variable(source.decoded.annotations[key]):  # that has a warning of its own
            line = find_line(source.document, f"metadata.annotations[{key}]")
            self._manifests.report(source, mistake.cause, mistake.fix, error=is_annotation, line=line)

    def _read_request(self, source: Source) -> AddressRequest:
        """Read a Service's request.  Assume that the cluster's IP families fit."""
        service: Service = source.decoded
        namespace = self._manifests.sources[api.NAMESPACES].get(service.namespace)
        labels = {**(namespace.decoded.labels if namespace else {})}
        labels["kubernetes.io/metadata.name"] = service.namespace
        # A manifest has no cluster IP yet, so use a placeholder.  Its IP family is corrected below.
        request = read_request(replace(service, cluster_ips=("192.0.2.1",)), labels)
        if self._pools:
            request = add_external_ips(request, self._table)
        else:  # a requested pool cannot be checked
            request = replace(request, pool="", wants_dhcp=False)
        return _assume_request_family(service, request)


def _assume_request_family(service: Service, request: AddressRequest) -> AddressRequest:
    """Return the request with the IP families that the API server would give the Service, at best."""
    policy, addresses = service.ip_family_policy, request.addresses
    if policy == "PreferDualStack":
        family = family_of_all(addresses) if addresses else Family.DUAL
        return replace(request, family=family, prefer_dual=True)
    if policy == "RequireDualStack" or len(service.ip_families) > 1:
        return replace(request, family=Family.DUAL)
    if service.ip_families:
        return replace(request, family=request.primary)  # the first entry of spec.ipFamilies
    if addresses:
        return replace(request, family=family_of_all(addresses[:1]))
    return replace(request, family=Family.DUAL, prefer_dual=True)


def _assume_families(service: Service, request: AddressRequest, pools: Iterable[Pool]) -> Service:
    """Return the Service with the IP families that it may get, to which its egress networks must belong."""
    if service.ip_family_policy in ("PreferDualStack", "RequireDualStack"):
        service = replace(service, ip_families=())  # the manifest may name only the first of two
    offered = (version for pool in pools if request.pool in ("", pool.name) for version in pool.versions)
    versions: set[int] = {address.version for address in request.addresses} or set(offered)
    return replace(service, ip_families=service.ip_families or tuple(f"IPv{each}" for each in versions))


def _assume_lan(pool: Pool) -> Pool:
    """Return a pool in which suffixes like `::200` are addresses, because the LAN's prefix is unknown."""
    return replace(pool, networks=(*pool.networks, *pool.suffixes), prefix=IPv6Network("::/64"))


def _find_request(service: Fields, request: AddressRequest) -> int:
    """Return the line in which a Service asks for its address or pool."""
    requests_address = request.addresses or request.wants_dhcp or request.why_invalid
    ending = "/loadBalancerIPs" if requests_address else "/address-pool"
    annotations = get_mapping(service["metadata"], "annotations")
    paths = [f"metadata.annotations[{key}]" for key in annotations if key.endswith(ending)]
    paths += [f"spec.{key}" for key in ("loadBalancerIP", "externalIPs") if service["spec"].get(key)]
    return find_line(service, paths[0] if paths else "")
